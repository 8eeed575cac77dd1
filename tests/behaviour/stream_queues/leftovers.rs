//! A topic that has lost its exchange or its partitions can be created again, or deleted.

use posthouse_testkit::kafka::{ApiKey, KafkaPeer, Record, outcome, read_named};
use posthouse_testkit::stream::{StreamPeer, key};
use posthouse_testkit::{Broker, FieldValue, HttpClient, Method, Options, Queue, table, text};
use serde_json::json;

const STREAM_OK: u16 = 1;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const DELETE_EXCHANGE: Method<'_> = Method::ExchangeDelete { exchange: "t", if_unused: false, nowait: false };

fn start() -> Broker {
    Broker::start(Options::log().http().streams().kafka())
}

fn kafka(broker: &Broker) -> KafkaPeer {
    KafkaPeer::log_in(broker.kafka_address(), "guest", "guest")
}

fn create(peer: &mut KafkaPeer, partitions: i32) -> Result<(), i16> {
    outcome(peer.call(
        (ApiKey::CreateTopics, 0),
        |it| it.i32(1).string("t").i32(partitions).i16(1).i32(0).i32(0).i32(30_000),
        read_named,
    ))
}

fn delete(peer: &mut KafkaPeer) -> Result<(), i16> {
    outcome(peer.call((ApiKey::DeleteTopics, 0), |it| it.i32(1).string("t").i32(30_000), read_named))
}

fn streams(broker: &Broker) -> String {
    broker.ctl(&["list_queues", "name"])
}

#[test]
fn topic_without_its_exchange_is_created_again_with_its_records() {
    let mut broker = start();
    assert_eq!(create(&mut kafka(&broker), 2), Ok(()));
    assert_eq!(kafka(&broker).produce("t", &Record::of("kept")), Ok(()));
    let record = kafka(&broker).fetch("t", 0).unwrap().value;
    let round_trips: [fn(&Broker); 4] = [
        |broker| {
            let mut peer = broker.peer();
            peer.send(1, &DELETE_EXCHANGE);
            assert_eq!(peer.method(1).get(), Method::ExchangeDeleteOk {});
            assert_eq!(create(&mut kafka(broker), 2), Ok(()));
        },
        |broker| {
            assert_eq!(broker.http().ask("DELETE", "exchanges/%2F/t").0, 204);
            assert_eq!(
                broker.http().send("PUT", "stream/super-streams/%2F/t", &json!({"partitions": 2})).0,
                201
            );
        },
        |broker| {
            broker.ctl(&["delete_exchange", "t"]);
            let mut peer = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
            let code = peer.call(key::CREATE_SUPER_STREAM, |it| {
                it.string("t").strings(&["t-0", "t-1"]).strings(&["0", "1"]).pairs(&[]);
            });
            assert_eq!(code, STREAM_OK);
        },
        |broker| {
            broker.ctl(&["delete_exchange", "t"]);
            assert!(
                broker.ctl_refused(&["add_super_stream", "t", "--partitions", "1"]).contains("up to 't-1'")
            );
            assert!(broker.ctl_refused(&["add_super_stream", "t", "--max-age", "1s"]).contains("x-max-age"));
            broker.ctl(&["add_super_stream", "t", "--partitions", "3"]);
        },
    ];
    for round_trip in round_trips {
        round_trip(&broker);
        assert_eq!(kafka(&broker).fetch("t", 0).unwrap().value, record);
        assert_eq!(kafka(&broker).produce("t", &Record::of("more")), Ok(()));
    }
    assert!(broker.log().contains("its streams keep their records"));
    broker.kill();
    broker.start_again();
    let topic = broker.http().get("topics/%2F/t");
    assert_eq!((&topic["partition_count"], &topic["offsets"]), (&json!(3), &json!(5)));
}

#[test]
fn topic_is_deleted_with_or_without_its_exchange() {
    let broker = start();
    let deletions: [fn(&Broker); 4] = [
        |broker| assert_eq!(delete(&mut kafka(broker)), Ok(())),
        |broker| _ = broker.ctl(&["delete_super_stream", "t"]),
        |broker| assert_eq!(broker.http().ask("DELETE", "topics/%2F/t").0, 204),
        |broker| {
            let mut peer = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
            assert_eq!(peer.call(key::DELETE_SUPER_STREAM, |it| _ = it.string("t")), STREAM_OK);
        },
    ];
    for has_exchange in [false, true] {
        for deletion in deletions {
            assert_eq!(create(&mut kafka(&broker), 3), Ok(()));
            broker.ctl(&["delete_queue", "t-1"]);
            if !has_exchange {
                broker.ctl(&["delete_exchange", "t"]);
            }
            deletion(&broker);
            assert_eq!((&*streams(&broker), broker.http().ask("GET", "exchanges/%2F/t").0), ("", 404));
        }
    }
}

#[test]
fn topic_regains_deleted_and_unbound_partitions() {
    let broker = start();
    let (mut admin, mut peer) = (kafka(&broker), broker.peer());
    assert_eq!(create(&mut admin, 1), Ok(()));
    // An interrupted deletion leaves the same state.
    peer.delete(1, "t-0");
    assert_eq!(create(&mut admin, 2), Ok(()));
    assert_eq!(create(&mut admin, 2), Err(TOPIC_ALREADY_EXISTS));
    peer.publish(1, "t", "1", "kept");
    peer.await_counts(1, "t-1", (1, 0));
    let arguments = table([("x-stream-partition-order", FieldValue::I64(1))]);
    peer.send(1, &Method::QueueUnbind { queue: "t-1", exchange: "t", routing_key: "1", arguments });
    assert_eq!(peer.method(1).get(), Method::QueueUnbindOk {});
    let grown = admin.call(
        (ApiKey::CreatePartitions, 0),
        |it| it.i32(1).string("t").i32(2).length(None).i32(30_000).bool(false),
        |it| it.i32().and(read_named(it)),
    );
    assert_eq!((grown, &broker.http().get("topics/%2F/t")["offsets"]), (0, &json!(1)));
}

#[test]
fn streams_of_others_are_neither_reused_nor_deleted() {
    let broker = start();
    let mut peer = broker.peer();
    let stream =
        |name| Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable(name) };
    peer.declare(1, &stream("t-1"));
    assert!(delete(&mut kafka(&broker)).is_err(), "a topic begins with partition 0");
    peer.declare(1, &stream("t-0"));
    assert!(kafka(&broker).describe("t").is_err(), "only an explicit request reuses streams");
    assert!(delete(&mut kafka(&broker)).is_err(), "these streams were never partitions");
    broker.ctl(&["add_user", "ann", "secret"]);
    broker.ctl(&["set_user_tags", "ann", "management"]);
    let api = HttpClient::new(broker.http_address(), "ann", "secret");
    let ann = || KafkaPeer::log_in(broker.kafka_address(), "ann", "secret");
    for (configure, write) in [(".*", "^t$"), ("^t$", ".*")] {
        broker.ctl(&["set_permissions", "ann", configure, write, ".*"]);
        assert!(create(&mut ann(), 2).is_err());
        assert!(api.send("PUT", "stream/super-streams/%2F/t", &json!({})).0 >= 400);
    }
    assert!(delete(&mut ann()).is_err() && api.ask("DELETE", "topics/%2F/t").0 >= 400);
    let mut by_stream = StreamPeer::log_in(broker.stream_address(), "ann", "secret");
    assert_ne!(by_stream.call(key::DELETE_SUPER_STREAM, |it| _ = it.string("t")), STREAM_OK);
    peer.bind(1, "t-1", "amq.topic", "#");
    assert!(delete(&mut kafka(&broker)).is_err(), "a bound stream is in use");
    assert_eq!(streams(&broker), "t-0\nt-1\n");
}

#[test]
fn protected_topic_keeps_its_exchange() {
    let broker = Broker::start(Options::log().http().set("POSTHOUSE__SERVER__PROTECT_TOPICS", true));
    broker.ctl(&["add_super_stream", "t"]);
    let refusal = broker.ctl_refused(&["delete_exchange", "t"]);
    assert!(refusal.contains("belongs to a topic"), "{refusal}");
    assert_eq!(broker.ctl_refused(&["delete_exchange", "t", "--dry-run"]), refusal);
    broker.peer().refused(1, &DELETE_EXCHANGE, 406, &format!("PRECONDITION_FAILED - {refusal}"));
    assert_eq!(broker.http().ask("DELETE", "exchanges/%2F/t").0, 400);
    assert_eq!(broker.http().ask("DELETE", "topics/%2F/t").0, 204);
}
