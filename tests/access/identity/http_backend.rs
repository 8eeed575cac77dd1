//! Users about whom a server decides, as with RabbitMQ's HTTP backend.

use std::sync::Arc;

use posthouse_amqp10::composites::OwnedMap;
use posthouse_amqp10::composites::performatives::Attach;
use posthouse_amqp10::types::{Value, Writer};
use posthouse_model::sync::Mutex;
use posthouse_mqtt::packet::{Connect, Kind, Packet, Qos, Version, Will};
use posthouse_mqtt::property::Properties as MqttProperties;
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::amqp10::source;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Amqp10Peer, Broker, Consume, Exchange, FieldValue, HttpClient, Method, Options, Properties, Publish,
    Queue, StompPeer, table, text,
};
use serde_json::json;

use super::web::{Fields, WebServer};
use super::{api, assert_explains, console, device, device_with, names, peer};
use crate::amqp10::{annotated, both_ways};
use crate::audit::{Audit, search};
use crate::management::eventually;

const ANN: (&str, &str) = ("ann", "a&b=c d");

/// What the broker logs for a check that was not rehearsed.
const WAITS: &str = "a thread waits";

#[derive(Clone, Copy, PartialEq)]
enum Mood {
    Usual,
    DeniesWrites,
    Silent,
}

struct Setup {
    server: WebServer,
    mood: Arc<Mutex<Mood>>,
    broker: Broker,
}

/// Allows `ann` everything in `/` that has not the word `secret`. About the word `broken` it fails.
fn decide(request: &Fields, mood: Mood) -> Option<(u16, String)> {
    let field = |name: &str| request.get(name).map_or("", String::as_str);
    let has = |word: &str| field("name").contains(word) || field("routing_key").contains(word);
    let (status, body) = match field("path") {
        _ if mood == Mood::Silent => return None,
        "/user" if (field("username"), field("password")) == ANN => (200, "allow management"),
        "/user" => (200, "deny"),
        _ if has("broken") => (500, "allow"),
        _ if field("vhost") != "/" || has("secret") => (200, "deny"),
        _ if mood == Mood::DeniesWrites && field("permission") == "write" => (200, "deny"),
        _ => (200, "allow"),
    };
    Some((status, body.to_owned()))
}

/// The options of a broker that asks this server.
pub(crate) fn asking(server: &WebServer) -> Options {
    Options::log()
        .http()
        .set("POSTHOUSE__LOGGING__FILTER", "info,posthouse_identity=debug")
        .set("POSTHOUSE__AUTH__BACKENDS", "internal,http")
        .set("POSTHOUSE__AUTH_HTTP__CACHE_TTL", "10m")
        .set("POSTHOUSE__AUTH_HTTP__USER_PATH", format!("{}/user", server.url))
        .set("POSTHOUSE__AUTH_HTTP__VHOST_PATH", format!("{}/vhost", server.url))
        .set("POSTHOUSE__AUTH_HTTP__RESOURCE_PATH", format!("{}/resource", server.url))
        .set("POSTHOUSE__AUTH_HTTP__TOPIC_PATH", format!("{}/topic", server.url))
}

fn start(change: impl FnOnce(Options) -> Options) -> Setup {
    let mood = Arc::new(Mutex::new(Mood::Usual));
    let current = mood.clone();
    let server = WebServer::start(move |request| decide(request, *current.lock()));
    let options = asking(&server).set("POSTHOUSE__MQTT__DISCONNECT_ON_UNAUTHORIZED", false);
    Setup { server, mood, broker: Broker::start(change(options)) }
}

#[track_caller]
pub(crate) fn assert_no_thread_has_waited(broker: &Broker) {
    let log = broker.log();
    assert_eq!(Vec::from_iter(log.lines().filter(|line| line.contains(WAITS))), [""; 0]);
}

#[test]
fn long_recurring_message_needs_a_tag() {
    // Each user has the tag of the same name.
    let server = WebServer::start(|request| match request["path"].as_str() {
        "/user" => Some((200, format!("allow {}", request["username"]))),
        _ => Some((200, "allow".to_owned())),
    });
    let broker = Broker::start(asking(&server));
    let publish = |user: &str, headers| {
        let mut peer = peer(&broker, user, "secret");
        peer.select_confirms(1);
        let properties = Properties { headers: Some(headers), ..Properties::default() };
        peer.publish_with(1, &Publish { properties, ..Publish::to("amq.fanout", "") });
        peer
    };
    let every = |days: i64, repeats| {
        table([
            ("x-deliver-every", FieldValue::I64(days * 86_400_000)),
            ("x-deliver-repeat", FieldValue::I32(repeats)),
        ])
    };
    publish("management", every(1, 1_000)).confirmed_up_to(1, 1);
    for long in
        [every(1, -1), every(1, 1_001), every(365, 11), table([("x-deliver-cron", text("0 0 * * *"))])]
    {
        assert_eq!(publish("management", long.clone()).channel_closed(1).reply_code, 406);
        publish("scheduler", long).confirmed_up_to(1, 1);
    }
    assert_eq!(broker.ctl(&["list_scheduled", "id"]).lines().count(), 5);

    // Only the external user finds its message, and a stored namesake does not.
    broker.ctl(&["add_user", "management", "stored"]);
    broker.ctl(&["set_user_tags", "management", "management"]);
    broker.ctl(&["set_permissions", "management", ".*", ".*", ".*"]);
    publish("management", table([("x-delay", FieldValue::I32(600_000))])).confirmed_up_to(1, 1);
    for (password, count) in [("stored", 0), ("secret", 1)] {
        let http = posthouse_testkit::HttpClient::new(broker.http_address(), "management", password);
        assert_eq!(http.ask("DELETE", "scheduled/%2F?user=management").1["messages"], count);
    }
}

#[test]
fn amqp_session_asks_about_each_use_without_blocking() {
    let Setup { server, broker, .. } = start(|options| options);
    let mut ann = peer(&broker, ANN.0, ANN.1);
    let arguments = table([("x-dead-letter-exchange", text("amq.direct"))]);
    ann.declare_here(1, &Queue { arguments, ..Queue::durable("work") });
    let arguments = table([("alternate-exchange", text("amq.topic"))]);
    ann.declare_exchange(1, &Exchange { arguments, ..Exchange::named("events", "topic") });
    ann.bind(1, "work", "events", "a.*");
    ann.bind_exchange(1, "amq.fanout", "events", "b");
    let own = ann.server_named(1);
    ann.consume(1, &Consume::no_ack(&own));
    ann.call(0, &Method::ConnectionUpdateSecret { new_secret: b"", reason: "" });
    let with_copy = |key: &str| {
        let headers = Some(table([("CC", FieldValue::Array(vec![text(key)]))]));
        Publish { properties: Properties { headers, ..Properties::default() }, ..Publish::to("events", "z") }
    };
    let large = "x".repeat(300_000);
    ann.select_confirms(1);
    (0..50).for_each(|number| ann.publish(1, "events", "a.1", &number.to_string()));
    ann.publish_with(1, &Publish { body: large.as_bytes(), ..with_copy("a.2") });
    ann.confirmed_up_to(1, 51);
    assert_eq!(ann.counts(1, "work"), (51, 0));
    assert_eq!(ann.drain(1, "work")[..50], (0..50).map(|number| number.to_string()).collect::<Vec<_>>());
    ann.publish_with(1, &with_copy("a.secret"));
    assert_eq!(ann.channel_closed(1).reply_code, 403);
    ann.open_channel(2);
    let refusal = "ACCESS_REFUSED - configure access to queue 'secret' in vhost '/' refused for user 'ann'";
    ann.refused(2, &Queue::durable("secret").method(), 403, refusal);
    assert_no_thread_has_waited(&broker);

    let mut of_key = server.requests("/topic");
    of_key.retain(|request| request["routing_key"] == "a.1");
    let expected = json!([{
        "path": "/topic", "username": "ann", "vhost": "/", "tags": "management", "resource": "topic", "name": "events",
        "permission": "write", "routing_key": "a.1", "variable_map.username": "ann", "variable_map.vhost": "/",
    }]);
    assert_eq!(json!(of_key), expected);
    assert_eq!(server.requests("/vhost")[0]["ip"], "127.0.0.1");
    // An answer with another status than 200 is none.
    ann.open_channel(3);
    ann.send(3, &Queue::durable("broken").method());
    assert_eq!(ann.connection_closed().reply_code, 320);
}

#[test]
fn amqp10_session_asks_about_each_use_without_blocking() {
    const DENIED: &str = "amqp:unauthorized-access";
    let Setup { broker, server: _server, .. } = start(|options| options);
    assert_eq!(Amqp10Peer::log_in(broker.address(), ANN.0, "wrong").err().unwrap(), "login");
    let mut ann = Amqp10Peer::log_in(broker.address(), ANN.0, ANN.1).unwrap();
    for address in ["work", "topic://a.1", "a.2::shared"] {
        let (out, back) = both_ways(&mut ann, address);
        ann.publish(out, &[address]);
        assert_eq!(ann.texts(back), [address]);
    }
    for address in ["secret", "topic://secret"] {
        assert_eq!(
            [ann.sender(address), ann.receiver("in", source(address))].map(Result::unwrap_err),
            [DENIED; 2]
        );
    }
    let (out, (relay, _)) = (ann.sender("topic://b").unwrap(), ann.attach(Attach::default()).unwrap());
    for (name, expected) in [("other", "accepted"), ("secret", DENIED)] {
        let copied = annotated("m", |map| _ = map.symbol("x-cc").strings(&[name]));
        let mut addressed = Vec::new();
        Writer::new(&mut addressed).composite(0x73, |fields| _ = fields.null().null().string(name));
        assert_eq!([ann.outcome(out, &copied, None), ann.outcome(relay, &addressed, None)], [expected; 2]);
    }
    let pair = both_ways(&mut ann, "/management");
    let arguments = OwnedMap::new(|map| {
        map.string("arguments").map(|it| _ = it.string("x-dead-letter-exchange").string("amq.direct"));
    });
    let binding = OwnedMap::new(|map| {
        map.string("source").string("amq.topic").string("destination_queue").string("new");
        map.string("binding_key").string("k").string("arguments").map(|_| {});
    });
    for (method, path, body, status) in [
        ("PUT", "/queues/new", Value::Map(arguments.pairs()), "201"),
        ("POST", "/bindings", Value::Map(binding.pairs()), "204"),
        ("GET", "/queues/other", Value::Null, "200"),
        ("DELETE", "/queues/other/messages", Value::Null, "200"),
        ("DELETE", "/queues/secret", Value::Null, "403"),
    ] {
        assert_eq!(ann.manage(pair, method, path, body), status, "{method} {path}");
    }
    assert_no_thread_has_waited(&broker);
    ann.transfer(out, &annotated("m", |map| _ = map.symbol("x-cc").strings(&["broken"])), None);
    assert_eq!(ann.ended(), "close amqp:connection:forced");
}

#[test]
fn stomp_session_asks_about_each_use_without_blocking() {
    let Setup { broker, .. } = start(Options::stomp);
    let mut ann = StompPeer::log_in(broker.stomp_address(), &[("login", ANN.0), ("passcode", ANN.1)]);
    ann.call("SUBSCRIBE id:t destination:/topic/a.*", "");
    ann.call("SUBSCRIBE id:n destination:/topic/c activemq.subscriptionName:n", "");
    ann.call("UNSUBSCRIBE id:n", "");
    ann.call("SUBSCRIBE id:n destination:/topic/b activemq.subscriptionName:n", "");
    ann.call("SEND destination:/queue/work reply-to:/temp-queue/r", "");
    ann.call("BEGIN transaction:t", "");
    ann.call("SEND destination:/topic/a.1 transaction:t", "one");
    ann.call("COMMIT transaction:t", "");
    assert_eq!(ann.message().text(), "one");
    ann.call("UNSUBSCRIBE id:n activemq.subscriptionName:n", "");
    assert_eq!(ann.refused("SEND destination:/topic/a.secret", "").0, "access_refused");
    assert_no_thread_has_waited(&broker);
}

#[test]
fn stream_session_asks_about_each_use_without_blocking() {
    use posthouse_testkit::stream::{Code, StreamPeer, key};

    let Setup { broker, .. } = start(Options::streams);
    let mut ann = StreamPeer::log_in(broker.stream_address(), ANN.0, ANN.1);
    assert_eq!(["log", "secret"].map(|name| ann.create(name)), [Code::Ok as u16, Code::AccessRefused as u16]);
    ann.attach("log");
    ann.publish(b"one");
    ann.expect(key::PUBLISH_CONFIRM);
    ann.send(key::STORE_OFFSET, |fields| _ = fields.string("app").string("other").u64(0));
    ann.call(key::METADATA, |fields| _ = fields.strings(&["third", "secret.too"]));
    let added = ann
        .call(key::CREATE_SUPER_STREAM, |it| _ = it.string("s").strings(&["s-0"]).strings(&["0"]).pairs(&[]));
    assert_eq!(added, Code::Ok as u16);
    assert_eq!([ann.authenticate(ANN.0, ANN.1), ann.try_publish(b"two")], [Code::Ok as u16; 2]);
    assert_no_thread_has_waited(&broker);
}

#[test]
fn stream_session_asks_anew_about_its_streams_at_a_second_login() {
    use posthouse_testkit::stream::{StreamPeer, key};

    let Setup { broker, mood, .. } =
        start(|options| options.streams().set("POSTHOUSE__AUTH_HTTP__CACHE_TTL", "1s"));
    let mut ann = StreamPeer::log_in(broker.stream_address(), ANN.0, ANN.1);
    ann.create("log");
    ann.attach("log");
    *mood.lock() = Mood::DeniesWrites;
    let response = format!("\0{}\0{}", ANN.0, ANN.1);
    eventually(|| {
        ann.send(key::SASL_AUTHENTICATE, |it| _ = it.u32(1).string("PLAIN").bytes(response.as_bytes()));
        (ann.frame().0 == key::METADATA_UPDATE).then_some(())
    });
}

#[test]
fn mqtt_session_asks_about_each_use_without_blocking() {
    let Setup { server, broker, .. } =
        start(|options| options.set("POSTHOUSE__AUTH_HTTP__HTTP_METHOD", "get"));
    let mut watcher = device(&broker, "guest", "guest").unwrap();
    watcher.subscribe("gone", Qos::AtMostOnce);
    let properties = MqttProperties::default();
    let will = Some(Will { topic: "gone", payload: b"bye", qos: Qos::AtMostOnce, retain: false, properties });
    let lasting = || connect("sensor", Version::V311, false);
    let mut ann = device_with(&broker, ANN, Connect { will, ..lasting() }).unwrap();
    assert_eq!(ann.subscribe("rooms/#", Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    assert_eq!(ann.subscribe("$share/g/jobs", Qos::AtMostOnce), Reason::SUCCESS);
    assert!(ann.subscribe("secret/#", Qos::AtMostOnce).is_error());
    ann.publish("doors/1", b"open", Qos::ExactlyOnce, 1);
    ann.acknowledged(Kind::PubRec, 1);
    drop(ann);
    crate::mqtt::expect(&mut watcher, "gone", "bye");
    watcher.publish("rooms/1", b"21", Qos::AtLeastOnce, 1);
    watcher.acknowledged(Kind::PubAck, 1);
    assert_eq!(device_with(&broker, ANN, lasting()).unwrap().message().payload, *b"21");
    assert!(device(&broker, "ann", "wrong").is_none());
    assert_no_thread_has_waited(&broker);
    assert_eq!(server.requests("/user")[0]["client_id"], "sensor");
    assert!(server.requests("/topic").iter().all(|request| request["variable_map.client_id"] == "sensor"));
    assert!(server.requests("/resource").iter().all(|request| !request["name"].ends_with(".cluster")));
}

#[test]
fn api_and_console_ask_too() {
    let Setup { broker, .. } = start(|options| options);
    broker.ctl(&["add_vhost", "other"]);
    for http in [api(&broker, ANN.0, ANN.1), console(&broker, &api(&broker, ANN.0, ANN.1))] {
        assert_eq!(names(&http, "vhosts"), ["/"]);
        assert!(http.send("PUT", "queues/%2F/work", &json!({"durable": true})).0 < 300);
        assert_eq!(names(&http, "queues"), ["work"]);
        assert_eq!(http.send("PUT", "queues/%2F/secret", &json!({"durable": true})).0, 401);
        assert_eq!(http.ask("GET", "users").0, 401);
    }
    // Calls do wait, which shows that a waiting session would be noticed.
    assert!(broker.log().contains(WAITS));
    assert_explains(&broker, ANN.0, ANN.1, &["backend: http", "tags: management", "virtual hosts: /\n"]);
    assert_explains(&broker, ANN.0, "wrong", &["http: the server has answered deny", "login: refused"]);
}

/// In a cluster, each connection and call goes to the next node.
#[test]
fn stored_user_and_its_namesake_have_nothing_of_each_other() {
    let Setup { broker, server: _server, .. } = start(|options| options);
    broker.ctl(&["add_user", "ann", "stored"]);
    broker.ctl(&["set_user_tags", "ann", "management"]);
    broker.ctl(&["set_permissions", "ann", ".*", ".*", ".*"]);
    let operator = broker.http();
    let count = |http: &HttpClient, path: &str| http.get(path).as_array().unwrap().len();
    let mut sender = broker.peer();
    sender.declare(1, &Queue::durable("work"));
    for (id, owner, other) in [("one", ("ann", "stored"), ANN), ("two", ANN, ("ann", "stored"))] {
        let (own, namesake) = (api(&broker, owner.0, owner.1), api(&broker, other.0, other.1));
        let mut connection = peer(&broker, owner.0, owner.1);
        let _device = device_with(&broker, owner, connect(id, Version::V5, true)).unwrap();
        eventually(|| (count(&own, "connections") == 2).then_some(()));
        for path in ["connections", "connections/username/ann", "channels", "mqtt/connections"] {
            assert!(count(&own, path) > 0, "{path}");
            assert_eq!(count(&namesake, path), 0, "{path}");
        }
        let session = format!("mqtt/sessions/%2F/{id}");
        assert_eq!([&own, &namesake].map(|http| http.get(&session)["user"].clone()), ["ann", ""]);
        for name in names(&own, "connections") {
            let path = format!("connections/{}", name.replace(' ', "%20").replace('>', "%3E"));
            assert_eq!(["GET", "DELETE"].map(|verb| namesake.ask(verb, &path).0), [401, 401]);
        }
        assert_eq!(namesake.ask("DELETE", "connections/username/ann").0, 204);
        connection.counts(1, "work");

        sender.publish(1, "", "work", "x");
        let lease = own.send("POST", "queues/%2F/work/leases", &json!({"wait": 30})).1;
        let settle = format!("leases/{}/acknowledge", lease["lease"].as_str().unwrap());
        assert_eq!([&namesake, &own].map(|http| http.send("POST", &settle, &json!({})).0), [404, 200]);

        assert_eq!(own.ask("DELETE", "connections/username/ann").0, 204);
        connection.expect_connection_close(320, "CONNECTION_FORCED - Closed via management API", (0, 0));
        eventually(|| (count(&operator, "connections/username/ann") == 0).then_some(()));
        let is_listed = |http: &HttpClient| {
            http.get("mqtt/disconnects").as_array().unwrap().iter().any(|row| row["client_id"] == id)
        };
        eventually(|| is_listed(&own).then_some(()));
        assert!(!is_listed(&namesake));
    }
    let mut connection = peer(&broker, ANN.0, ANN.1);
    broker.ctl(&["delete_user", "ann"]);
    connection.counts(1, "work");
}

#[test]
fn audit_log_names_the_backend_of_a_user() {
    let audit = Audit::new();
    let Setup { broker, server: _server, .. } = start(|options| audit.of(0, options));
    peer(&broker, ANN.0, ANN.1).declare(1, &Queue::durable("work"));
    let http = api(&broker, ANN.0, ANN.1);
    assert_eq!(["queues/%2F/work", "users/guest"].map(|path| http.ask("DELETE", path).0), [204, 401]);
    let records = eventually(|| {
        Some(search(&broker, "user=ann")).filter(|all| all.iter().any(|record| record["outcome"] == "denied"))
    });
    assert!(
        records.len() > 5 && records.iter().all(|record| record["details"]["backend"] == "http"),
        "{records:?}"
    );
    assert!(search(&broker, "user=guest").iter().all(|record| record["details"]["backend"].is_null()));
}

#[test]
fn expired_answer_is_asked_again_for_a_cached_route() {
    let Setup { mood, broker, .. } = start(|options| options.set("POSTHOUSE__AUTH_HTTP__CACHE_TTL", "1s"));
    let mut ann = device(&broker, ANN.0, ANN.1).unwrap();
    let mut publishes = || {
        ann.publish("doors/1", b"open", Qos::AtLeastOnce, 1);
        !ann.acknowledged(Kind::PubAck, 1).is_error()
    };
    assert!(publishes());
    *mood.lock() = Mood::DeniesWrites;
    eventually(|| (!publishes()).then_some(()));
    *mood.lock() = Mood::Usual;
    eventually(|| publishes().then_some(()));
}

#[test]
fn silent_server_ends_its_own_users_connections_and_keeps_their_sessions() {
    let Setup { server, mood, broker } = start(|options| options.set("POSTHOUSE__SERVER__PROFILE", "edge"));
    let lasting = || connect("sensor", Version::V311, false);
    let mut ann = device_with(&broker, ANN, lasting()).unwrap();
    ann.subscribe("rooms/#", Qos::AtLeastOnce);
    let mut guest = device(&broker, "guest", "guest").unwrap();
    *mood.lock() = Mood::Silent;
    ann.publish("doors/1", b"open", Qos::AtLeastOnce, 1);
    eventually(|| {
        server
            .requests("/resource")
            .into_iter()
            .find(|it| it["permission"] == "write" && it["resource"] == "exchange")
    });
    // The one thread of this profile serves others meanwhile.
    guest.publish("lobby", b"", Qos::AtLeastOnce, 1);
    assert!(guest.packet(|packet| matches!(packet, Packet::Ack(_))));
    assert!(ann.rest().is_empty(), "the message is not acknowledged");
    assert!(device(&broker, "ann", "unknown").is_none());
    guest.publish("rooms/1", b"21", Qos::AtLeastOnce, 2);
    guest.acknowledged(Kind::PubAck, 2);
    *mood.lock() = Mood::Usual;
    assert_eq!(device_with(&broker, ANN, lasting()).unwrap().message().payload, *b"21");
    assert!(broker.log().contains("identity provider is unavailable"));
}

#[test]
fn console_does_not_show_an_empty_broker_while_the_server_is_silent() {
    let setup = start(|options| options.set("POSTHOUSE__AUTH_HTTP__REQUEST_TIMEOUT", "2s"));
    let session = console(&setup.broker, &api(&setup.broker, ANN.0, ANN.1));
    *setup.mood.lock() = Mood::Silent;
    assert_eq!(["queues", "queues/%2f"].map(|path| session.ask("GET", path).0), [503; 2]);
    *setup.mood.lock() = Mood::Usual;
    eventually(|| (session.ask("GET", "queues").0 == 200).then_some(()));
}

#[test]
fn secrets_in_a_url_reach_the_server_and_no_log() {
    let logins = WebServer::start(|request| decide(request, Mood::Usual));
    let url = format!("{}/user?key=s3cret", logins.url.replace("//", "//broker:s3cret@"));
    let Setup { broker, .. } = start(|options| {
        options
            .set("POSTHOUSE__AUTH_HTTP__USER_PATH", url)
            .set("POSTHOUSE__AUTH_HTTP__HTTP_METHOD", "get")
            .set("POSTHOUSE__LOGGING__FILTER", "trace")
    });
    peer(&broker, ANN.0, ANN.1).close();
    assert_eq!(logins.requests("/user")[0]["authorization"], "Basic YnJva2VyOnMzY3JldA==");
    eventually(|| broker.log().contains("hyper_util").then_some(()));
    for log in [broker.http().get("logs").to_string(), broker.log()] {
        assert!(["s3cret", "YnJva2Vy", "a%26b"].iter().all(|secret| !log.contains(secret)));
    }
}

#[test]
fn simultaneous_logins_with_one_password_are_one_request() {
    let slow = WebServer::start(|request| {
        std::thread::sleep(std::time::Duration::from_millis(300));
        decide(request, Mood::Usual)
    });
    let Setup { broker, .. } = start(|options| {
        options
            .set("POSTHOUSE__AUTH_HTTP__USER_PATH", format!("{}/user", slow.url))
            .standalone("each node asks once")
    });
    let clients = [(); 12].map(|()| api(&broker, ANN.0, ANN.1));
    let calls = clients.map(|client| std::thread::spawn(move || client.get("whoami")));
    calls.into_iter().for_each(|call| assert_eq!(call.join().unwrap()["name"], "ann"));
    assert_eq!(slow.requests("/user").len(), 1);
}
