//! Kafka's ACLs: what each request needs, and that other protocols obey denials and gain nothing by allowances.
//! `clients/kafka/access.py` has the real clients and a cluster.

use posthouse_testkit::amqp10::source;
use posthouse_testkit::kafka::{ApiKey, Record, read_named};
use posthouse_testkit::stream::key;
use posthouse_testkit::{Broker, Exchange, FieldTable, FieldValue, Method, Options, Queue, table, text};
use serde_json::{Value, json};

use super::User;
use super::attempts::{kafka_allows, stream_allows};
use super::subscriptions::assert_closed_by_name;
use super::table::{Way, bind, dead_lettering, with_copy};
use super::table_of_logs::{BY_KAFKA, spare_topic, start_with_logs};
use crate::amqp10::destinations::with_defaults;
use crate::audit::{Audit, lines, search};
use crate::behaviour::unique;

/// Returns the ACL of words such as `deny read topic log`. Without a name it is for all.
fn acl(user: &str, words: &str) -> Value {
    let words = Vec::from_iter(words.split(' '));
    let name = words.get(3).unwrap_or(if words[2] == "cluster" { &"kafka-cluster" } else { &"*" });
    let principal = format!("User:{user}");
    json!({"principal": principal, "permission": words[0], "operation": words[1], "resource": words[2], "name": name})
}

impl User<'_> {
    /// Sets one of the user's ACLs.
    fn with_acl(self, number: usize, words: &str) -> Self {
        let path = format!("parameters/kafka-acl/%2F/{}-{number}", self.name);
        let (status, answer) =
            self.broker.http().send("PUT", &path, &json!({"value": acl(self.name, words)}));
        assert!(status < 300, "{answer}");
        self
    }
}

/// The rights that rows of [`BY_KAFKA`] need in Kafka.
const NEEDS: &[(&[&str], &[&str])] = &[
    (
        &["describe topic"],
        &["see a topic", "list topics", "see partitions", "list offsets", "find the end of an epoch"],
    ),
    (&["create topic"], &["create"]),
    (&["alter topic"], &["add partitions"]),
    (&["describe_configs topic"], &["see settings"]),
    (&["alter_configs topic"], &["change settings", "change one setting"]),
    (&["delete topic"], &["delete", "delete records"]),
    (&["write topic"], &["produce"]),
    (&["read topic"], &["fetch", "see producers"]),
    (&["describe group"], &["find a group", "see a group", "list groups", "see a group of KIP-848"]),
    (&["describe group", "describe topic"], &["see the offset of a partition"]),
    (&["read group", "read topic"], &["commit an offset"]),
    (
        &["read group"],
        &[
            "join a group",
            "get an assignment",
            "send a heartbeat",
            "leave a group",
            "leave a group of KIP-848",
        ],
    ),
    (&["describe_configs group"], &["see the settings of a group"]),
    (&["alter_configs group"], &["change the settings of a group"]),
    (&["delete group"], &["delete an offset", "delete a group"]),
    (&["write transactional_id"], &["use a transactional id", "end a transaction"]),
    (&["write transactional_id", "write topic"], &["add a partition to a transaction"]),
    (&["write transactional_id", "read group"], &["add a group to a transaction"]),
    (&["write transactional_id", "read group", "read topic"], &["commit an offset in a transaction"]),
    (&["describe transactional_id"], &["find a transaction", "see a transaction", "list transactions"]),
    (&["describe cluster"], &["see ACLs", "see log directories", "see reassignments"]),
    (
        &["describe_configs cluster"],
        &["see quotas", "list what has settings", "see the settings of a broker"],
    ),
    (&["alter cluster"], &["create an ACL", "delete ACLs", "elect leaders", "abort another's transaction"]),
];

#[test]
fn each_request_needs_the_rights_that_kafka_asks_for() {
    let broker = start_with_logs(Options::memory().http());
    let allowed = User::add(&broker, "allowed", "", "^$");
    let denied = User::add(&broker, "denied", "", ".*").with_acl(1, "allow all cluster");
    let mut wrong = Vec::new();
    for (rights, ways) in NEEDS {
        let attempts = ways.iter().map(|way| BY_KAFKA.iter().find(|(name, ..)| name == way).expect(way));
        for (number, right) in rights.iter().cycle().take(3).enumerate() {
            allowed.with_acl(number, &format!("allow {right}"));
        }
        for right in *rights {
            denied.with_acl(0, &format!("deny {right}"));
            let outcomes =
                attempts.clone().map(|(way, _, attempt)| (way, right, [denied, allowed].map(attempt)));
            wrong.extend(outcomes.filter(|(.., outcome)| *outcome != [false, true]));
        }
    }
    assert_eq!(wrong, []);
}

fn declares(user: User<'_>, arguments: FieldTable) -> bool {
    user.amqp(&Queue { arguments, ..Queue::durable(&unique("q")) }.method())
}

fn shovels(user: User<'_>, from: (&str, &str), to: (&str, &str)) -> bool {
    let mut value = json!({"src-uri": "amqp://", "dest-uri": "amqp://", from.0: from.1, to.0: to.1});
    if from.0 == "src-exchange" {
        value["src-exchange-key"] = "none".into();
    }
    let path = "parameters/shovel/%2F/s";
    user.http("PUT", path, &json!({"value": value})) && user.http("DELETE", path, &Value::Null)
}

/// What is tried, the right on topics that it needs, and the attempt.
const DETOURS: &[Way] = &[
    ("subscribe to a partition", "read", |user| stream_allows(user.stream_peer().subscribe("log-0", 0))),
    ("subscribe to a named partition", "read", |user| {
        stream_allows(user.stream_peer().subscribe("keyed-bob.x", 0))
    }),
    ("receive", "read", |user| user.receives(source("/queues/log-0"))),
    ("receive from a composite", "read", |user| user.receives(source("work,log-0"))),
    ("receive with an option", "read", |user| user.receives(source("log-0?consumer.prefetchSize=1"))),
    ("browse", "read", |user| user.http("GET", "queues/%2F/log-0/messages", &Value::Null)),
    ("tail the exchange", "read", |user| user.http("HEAD", "exchanges/%2F/log/tail", &Value::Null)),
    ("bind a queue", "read", |user| user.amqp(&bind("work", "log", "none"))),
    ("bind the trace", "read", |user| user.amqp(&bind("work", "amq.rabbitmq.trace", "#"))),
    ("shovel from a partition", "read", |user| {
        shovels(user, ("src-queue", "inner-0"), ("dest-queue", "work"))
    }),
    ("shovel from a future topic", "read", |user| {
        shovels(user, ("src-exchange", "future"), ("dest-queue", "work"))
    }),
    ("free the partitions", "read", |user| {
        user.amqp(&Method::ExchangeDelete { exchange: &spare_topic(user), if_unused: false, nowait: false })
    }),
    ("publish to a partition", "write", |user| stream_allows(user.stream_peer().declare_publisher("log-0"))),
    ("publish to the exchange", "write", |user| user.amqp_with(|peer| peer.publish(1, "log", "0", "m"))),
    ("publish by name", "write", |user| user.amqp_with(|peer| peer.publish(1, "", "\nlog-0", "m"))),
    ("CC", "write", |user| with_copy(user, "", "CC", "log-0")),
    ("send by STOMP", "write", |user| user.stomp("SEND destination:/amq/queue/log-0")),
    ("send to a composite by STOMP", "write", |user| user.stomp("SEND destination:work,log-0")),
    ("send to a qualified name", "write", |user| user.stomp("SEND destination:t::log-0")),
    ("send to a composite", "write", |user| user.sends("work,log-0")),
    ("relay to a composite", "write", |user| user.relays("work,log-0", &[])),
    ("bind by a qualified name", "write", |user| user.receives(source("t::log-0"))),
    ("publish by MQTT", "write", |user| user.publishes("$queue/log-0")),
    ("import", "write", |user| {
        user.http("POST", "queues/%2F/log-0/messages/import", &json!({"payload": "m"}))
    }),
    ("bind a partition", "write", |user| user.amqp(&bind("log-0", "amq.direct", "k"))),
    ("bind the exchange", "write", |user| {
        let (routing_key, arguments) = ("0", FieldTable::default());
        user.amqp(&Method::ExchangeBind {
            destination: "log",
            source: "amq.direct",
            routing_key,
            nowait: false,
            arguments,
        })
    }),
    ("dead-letter to the exchange", "write", |user| declares(user, dead_lettering("log", "0"))),
    ("dead-letter to a future partition", "write", |user| declares(user, dead_lettering("", "log-7"))),
    ("dead-letter anywhere", "write", |user| declares(user, table([("x-dead-letter-exchange", text(""))]))),
    ("pass on", "write", |user| {
        let arguments = table([("alternate-exchange", text("log"))]);
        user.amqp(&Exchange { arguments, ..Exchange::named(&unique("x"), "direct") }.method())
    }),
    ("shovel to the exchange", "write", |user| {
        shovels(user, ("src-queue", "work"), ("dest-exchange", "log"))
    }),
    ("delete a partition", "delete", |user| {
        user.stream(key::DELETE, |it| _ = it.string(&format!("{}-0", spare_topic(user))))
    }),
    ("delete a super stream", "delete", |user| {
        user.stream(key::DELETE_SUPER_STREAM, |it| _ = it.string(&spare_topic(user)))
    }),
    ("declare a super stream", "create", |user| {
        let arguments = table([("x-super-stream", FieldValue::Bool(true))]);
        user.amqp(&Exchange { arguments, ..Exchange::named(&unique("x"), "direct") }.method())
    }),
    ("create over HTTP", "create", |user| {
        user.http("PUT", &format!("stream/super-streams/%2F/{}", unique("s")), &json!({}))
    }),
    ("unbind a partition", "alter", |user| {
        let (exchange, arguments) =
            (&spare_topic(user), table([("x-stream-partition-order", FieldValue::I32(0))]));
        user.amqp(&Method::QueueUnbind {
            queue: &format!("{exchange}-0"),
            exchange,
            routing_key: "0",
            arguments,
        })
    }),
    ("see partitions", "describe", |user| user.stream(key::PARTITIONS, |it| _ = it.string("log"))),
];

#[test]
fn other_protocols_obey_denials_and_ignore_allowances() {
    let broker = start_with_logs(Options::memory().http().stomp());
    broker.peer().declare(1, &Queue::durable("work"));
    let users = [("denied", ".*"), ("allowed", "^$"), ("other", ".*")];
    let users @ [denied, allowed, other] =
        users.map(|(name, pattern)| User::add(&broker, name, "policymaker", pattern));
    allowed.with_acl(0, "allow all topic");
    other.with_acl(0, "deny all group");
    let outcomes = DETOURS.iter().map(|(way, right, attempt)| {
        denied.with_acl(0, &format!("deny {right} topic"));
        (way, users.map(attempt))
    });
    assert_eq!(Vec::from_iter(outcomes.filter(|(_, outcome)| *outcome != [false, false, true])), []);

    denied.with_acl(0, "deny all topic");
    assert!(
        denied.amqp(&Queue::durable("jobs-1").method()) && denied.amqp(&bind("jobs-1", "amq.direct", "j"))
    );
    assert!(denied.amqp_with(|peer| peer.publish(1, "", "jobs-1", "m")), "a queue is no topic");
    let asks = |name| {
        broker.http().get(&format!("permissions/%2F/denied/check?permission=read&type=queue&name={name}"))
    };
    assert_eq!(["log-0", "jobs-1"].map(|name| asks(name)["allowed"] == true), [false, true]);
    let policy = json!({"pattern": "^jobs", "definition": {"dead-letter-exchange": "log"}});
    assert_eq!([denied, other].map(|user| user.http("PUT", "policies/%2F/p", &policy)), [false, true]);
    assert!(!other.http("DELETE", "parameters/kafka-acl/%2F/denied-0", &Value::Null));
    assert!(!other.http(
        "PUT",
        "parameters/kafka-acl/%2F/own",
        &json!({"value": acl("other", "allow all cluster")})
    ));
    assert_eq!(other.client().get("parameters/kafka-acl"), json!([]));
}

#[test]
fn allowance_does_not_cover_a_stream_that_is_bound_to_its_topic() {
    let broker = start_with_logs(Options::memory().http());
    let ann = User::add(&broker, "ann", "", "^$").with_acl(0, "allow all topic own");
    let (mut peer, arguments) = (broker.peer(), table([("x-super-stream", FieldValue::Bool(true))]));
    peer.declare_exchange(1, &Exchange { arguments, durable: true, ..Exchange::named("own", "direct") });
    peer.bind_with(1, "log-0", "own", "0", table([("x-stream-partition-order", FieldValue::I32(0))]));
    let mut kafka = ann.kafka_peer();
    assert_eq!(kafka.describe("own"), Ok(()));
    assert!(!kafka_allows(kafka.fetch("own", 0)) && !kafka_allows(kafka.produce("own", &Record::of("m"))));
    assert!(!ann.kafka((ApiKey::DeleteTopics, 0), |it| it.i32(1).string("own").i32(0), read_named));
    assert!(!ann.kafka((ApiKey::FindCoordinator, 0), |it| it.string("own"), |it| it.i16()), "nor a group");
    let bob = User::add(&broker, "bob", "", ".*").with_acl(0, "deny write topic log");
    assert!(!kafka_allows(bob.kafka_peer().produce("own", &Record::of("m"))));
    let created = ["log-9", "free-9"].map(|stream| {
        bob.stream(key::CREATE_SUPER_STREAM, |it| {
            it.string("his").strings(&[stream]).strings(&["0"]).pairs(&[]);
        })
    });
    assert_eq!(created, [false, true]);
}

#[test]
fn changes_reach_open_connections() {
    let broker = start_with_logs(Options::memory().http());
    let (ann, record) = (User::add(&broker, "ann", "", ".*"), Record::of("m"));
    let (mut kafka, mut receiver) = (ann.kafka_peer(), ann.amqp10_peer());
    let [mut reader, mut writer] = [(); 2].map(|()| ann.stream_peer());
    let codes =
        [reader.subscribe("log-0", 0), writer.subscribe("inner-0", 0), writer.declare_publisher("log-0")];
    assert_eq!(codes.map(stream_allows), [true; 3]);
    receiver.receiver("r", source("/queues/log-0")).unwrap();
    kafka.fetch("log", 0).unwrap();
    assert!(!ann.amqp_with(|peer| {
        peer.select_confirms(1);
        peer.publish(1, "log", "none", "m");
        peer.confirmed(1, 1);
        ann.with_acl(0, "deny all topic log");
        peer.publish(1, "log", "none", "m");
    }));
    reader.ended();
    assert_eq!(receiver.ended(), "close amqp:connection:forced");
    assert!(!stream_allows(writer.try_publish(b"m")));

    let mut works = || [kafka_allows(kafka.produce("log", &record)), kafka_allows(kafka.fetch("log", 0))];
    assert_eq!(works(), [false; 2]);
    broker.ctl(&["set_user_tags", "ann", "administrator"]);
    assert_eq!(works(), [true; 2]);
    broker.ctl(&["set_user_tags", "ann"]);
    assert_eq!(works(), [false; 2]);
    ann.with_acl(0, "allow all topic log");
    assert_eq!(works(), [true; 2]);
    broker.ctl(&["clear_permissions", "ann"]);
    assert_eq!(works(), [false; 2]);
}

#[test]
fn acls_survive_a_kill_and_an_export_but_not_their_user() {
    let audit = Audit::new();
    let mut broker = Broker::start(audit.of(0, Options::log().http().kafka()));
    User::add(&broker, "ann", "", ".*").with_acl(0, "deny all topic t").with_acl(1, "allow all group");
    let everybody = json!({"value": acl("*", "allow read group")});
    assert_eq!(broker.http().send("PUT", "parameters/kafka-acl/%2F/all", &everybody).0, 201);
    let mut root = User { broker: &broker, name: "guest" }.kafka_peer();
    let created = root.call(
        (ApiKey::CreateAcls, 1),
        |it| it.i32(1).i8(2).string("u").i8(3).string("User:ann").string("*").i8(2).i8(2),
        |it| it.raw(8).and(it.i16()),
    );
    assert_eq!(created, 0);
    let recorded = lines(&search(&broker, "action=create_acl"), "user outcome object");
    assert_eq!(recorded, ["guest succeeded Deny All on Topic:Literal:u for User:ann from *"]);
    broker.kill();
    broker.start_again();
    let sees = || {
        ["t", "u", "v"]
            .map(|it| kafka_allows(User { broker: &broker, name: "ann" }.kafka_peer().describe(it)))
    };
    assert_eq!(sees(), [false, false, true]);

    let (http, count) =
        (broker.http(), || broker.http().get("parameters/kafka-acl").as_array().unwrap().len());
    let exported = http.get("definitions");
    assert_eq!(exported["parameters"], json!([]), "RabbitMQ would refuse them");
    broker.ctl(&["delete_user", "ann"]);
    let mistyped = serde_json::from_str(&exported.to_string().replace("\"deny\"", "\"denied\"")).unwrap();
    assert_eq!((http.send("POST", "definitions", &mistyped).0, count()), (400, 1));
    assert!(http.send("POST", "definitions", &exported).0 < 300);
    assert_eq!((sees(), count()), ([false, false, true], 4));
}

#[test]
fn denial_of_any_topic_closes_activemqs_dead_letters() {
    let broker = Broker::start(with_defaults().http());
    let ann = User::add(&broker, "ann", "management", ".*");
    assert!(ann.receives(source("ActiveMQ.DLQ")));
    assert_closed_by_name(ann.with_acl(0, "deny read topic log"), "ActiveMQ.DLQ");
    assert!(ann.receives(source("q")) && !ann.receives(source("q,ActiveMQ.DLQ")));
}
