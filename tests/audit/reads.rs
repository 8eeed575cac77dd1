//! Every way to read messages leaves a record.

use posthouse_amqp10::composites::Symbol;
use posthouse_amqp10::composites::termini::Source;
use posthouse_mqtt::packet::{Qos, Version};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::kafka::{ApiKey, Record};
use posthouse_testkit::{Amqp10Peer, Broker, Consume, KafkaPeer, Options, Queue, StompPeer, StreamPeer};
use serde_json::json;

use super::{Audit, lines, search};
use crate::mqtt::client;

#[test]
fn kafka_consumer_is_recorded_once_for_each_partition_and_so_are_its_denials() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http().kafka()));
    broker.ctl(&["add_user", "ann", "ann"]);
    broker.ctl(&["set_permissions", "ann", "", "", "^ann"]);
    let [mut guest, mut ann] =
        ["guest", "ann"].map(|user| KafkaPeer::log_in(broker.kafka_address(), user, user));
    for topic in ["ann", "ann", "ann", "bob", "unmeant"] {
        guest.describe(topic).and(guest.produce(topic, &Record::of("m"))).unwrap();
    }
    ann.call((ApiKey::Metadata, 0), |all| all.i32(0), |_| Ok(()));
    assert!([0, 1, 2, 0].iter().all(|offset| ann.fetch("ann", *offset).is_ok()));
    assert!(ann.describe("bob").is_err() && ann.fetch("bob", 0).is_err());
    let records = search(&broker, "user=ann&interface=kafka").split_off(2);
    let expected = ["consume ann-0 succeeded", "describe_topic bob denied", "consume bob-0 denied"];
    assert_eq!(lines(&records, "action object outcome"), expected);
    assert_eq!((records.len(), &records[0]["count"]), (3, &json!(1)));
}

/// The interface, and a way to read from the queue or the topic with a name.
type Way = (&'static str, fn(&Broker, &str));

fn by_amqp10(broker: &Broker, source: Source<'_>) {
    Amqp10Peer::guest(broker.address()).receiver("in", source).unwrap();
}

fn by_mqtt(broker: &Broker, filter: &str) {
    client(broker, Version::V5).subscribe(filter, Qos::AtMostOnce);
}

fn by_stomp(broker: &Broker, headers: &str) {
    StompPeer::guest(broker.stomp_address()).call(&format!("SUBSCRIBE id:s {headers}"), "");
}

const WAYS: &[Way] = &[
    ("amqp", |broker, name| _ = broker.peer().get(1, name, true)),
    ("amqp", |broker, name| _ = broker.peer().consume(1, &Consume::from(name))),
    ("amqp", |broker, name| by_amqp10(broker, source(name))),
    ("amqp", |broker, name| {
        by_amqp10(broker, Source { distribution_mode: Some(Symbol("copy")), ..source(name) })
    }),
    ("mqtt", by_mqtt),
    ("mqtt", |broker, name| by_mqtt(broker, &format!("$share/g/{name}"))),
    ("mqtt", |broker, name| by_mqtt(broker, &format!("$queue/{name}"))),
    ("mqtt", |broker, name| by_mqtt(broker, &format!("$stream/{name}-0"))),
    ("stomp", |broker, name| by_stomp(broker, &format!("destination:{name}"))),
    ("stomp", |broker, name| by_stomp(broker, &format!("destination:{name} browser:true"))),
    ("stream", |broker, name| {
        StreamPeer::log_in(broker.stream_address(), "guest", "guest").subscribe(&format!("{name}-0"), 0);
    }),
    ("kafka", |broker, name| _ = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest").fetch(name, 0)),
    ("http", |broker, name| _ = broker.http().get(&format!("queues/%2F/{name}/messages"))),
    ("http", |broker, name| _ = broker.http().get(&format!("queues/%2F/{name}/unacknowledged"))),
    ("http", |broker, name| _ = broker.http().send("POST", &format!("queues/%2F/{name}/leases"), &json!({}))),
    ("control", |broker, name| _ = broker.ctl(&["get", name])),
];

#[test]
fn each_way_to_read_is_recorded() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http().stomp().streams().kafka()));
    let (mut peer, mut kafka) = (broker.peer(), KafkaPeer::log_in(broker.kafka_address(), "guest", "guest"));
    for (number, (interface, read)) in WAYS.iter().enumerate() {
        let name = format!("way{number}x");
        peer.declare(1, &Queue::durable(&name));
        kafka.describe(&name).and(kafka.produce(&name, &Record::of("m"))).unwrap();
        read(&broker, &name);
        let records = search(&broker, &format!("interface={interface}&object={name}&outcome=succeeded"));
        let is_read = |action: &String| !matches!(action.as_str(), "declare_queue" | "create_topic");
        assert!(lines(&records, "action").iter().any(is_read), "way {number}, by {interface}");
    }
}
