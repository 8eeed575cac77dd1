//! The validation rules of a super stream, for every way into its partitions.

use posthouse_amqp10::types::{Descriptor, Writer};
use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_testkit::kafka::Record;
use posthouse_testkit::stream::{Code, key};
use posthouse_testkit::{
    Amqp10Peer, Broker, FieldValue, KafkaPeer, Method, Options, Properties, Publish, Queue, StompPeer,
    StreamPeer, table, text,
};
use serde_json::json;

use super::validation::{INVALID, ORDER, VALID, set_rule, with_file};
use crate::management::eventually;
use crate::mqtt::client;

const TOMBSTONE: &str = "x-kafka-tombstone";

/// A body, and whether it has the mark of a tombstone.
type Message = (&'static str, bool);

/// A way to publish to `orders-0`, which returns whether the message is taken.
type Way = (&'static str, fn(&Broker, Message) -> bool);

fn publish<'a>(
    (exchange, key): (&'a str, &'a str),
    copies: &[&str],
    (body, is_marked): Message,
) -> Publish<'a> {
    let copies = FieldValue::Array(copies.iter().map(|key| text(key)).collect());
    let headers = Some(table([(TOMBSTONE, FieldValue::Bool(is_marked)), ("CC", copies)]));
    let properties = Properties { headers, ..Properties::default() };
    Publish { properties, body: body.as_bytes(), ..Publish::to(exchange, key) }
}

fn by_amqp(broker: &Broker, route: (&str, &str), copies: &[&str], message: Message) -> bool {
    let mut peer = broker.peer();
    peer.select_confirms(1);
    peer.publish_with(1, &publish(route, copies, message));
    matches!(peer.method(1).get(), Method::BasicAck { .. })
}

fn sections((body, is_marked): Message) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut writer = Writer::new(&mut payload);
    writer.descriptor(Descriptor::Code(0x72)).map(|map| _ = map.symbol(TOMBSTONE).bool(is_marked));
    writer.descriptor(Descriptor::Code(0x75)).binary(body.as_bytes());
    payload
}

fn by_http(broker: &Broker, path: &str, (body, is_marked): Message) -> bool {
    let properties = json!({"headers": {TOMBSTONE: is_marked}});
    let message = json!({
        "routing_key": "orders-0", "properties": properties, "payload": body, "payload_encoding": "string",
    });
    broker.http().send("POST", path, &message).0 == 200
}

const WAYS: &[Way] = &[
    ("Kafka", |broker, message| {
        let value = (message != ("", true)).then(|| message.0.into());
        let record = Record { key: Some(b"k".into()), value, ..Record::default() };
        KafkaPeer::log_in(broker.kafka_address(), "guest", "guest").produce("orders", &record).is_ok()
    }),
    ("the stream protocol", |broker, message| {
        let mut peer = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
        peer.declare_publisher("orders-0");
        peer.try_publish(&sections(message)) == Code::Ok as u16
    }),
    ("AMQP to the exchange", |broker, message| by_amqp(broker, ("orders", "0"), &[], message)),
    ("AMQP to the stream", |broker, message| by_amqp(broker, ("", "orders-0"), &[], message)),
    ("AMQP with CC", |broker, message| by_amqp(broker, ("", "nowhere"), &["orders-0"], message)),
    ("AMQP in a transaction", |broker, message| {
        let mut peer = broker.peer();
        peer.call(1, &Method::TxSelect {});
        peer.publish_with(1, &publish(("", "orders-0"), &[], message));
        matches!(peer.call(1, &Method::TxCommit {}).get(), Method::TxCommitOk {})
    }),
    ("AMQP 1.0", |broker, message| {
        let mut peer = Amqp10Peer::guest(broker.address());
        let link = peer.sender("/queues/orders-0").unwrap();
        peer.try_publish(link, &sections(message)).is_ok()
    }),
    ("MQTT", |broker, (body, is_marked)| {
        let head = PublishHead {
            topic: "$stream/orders-0",
            qos: Qos::AtLeastOnce,
            id: 1,
            retain: false,
            dup: false,
        };
        let mut peer = client(broker, Version::V5);
        peer.publish_with(head, body.as_bytes(), |properties| {
            properties.user(TOMBSTONE, &is_marked.to_string())
        });
        !peer.acknowledged(Kind::PubAck, 1).is_error()
    }),
    ("STOMP", |broker, (body, is_marked)| {
        let mut peer = StompPeer::guest(broker.stomp_address());
        peer.send(&format!("SEND destination:orders-0 {TOMBSTONE}:{is_marked} receipt:r"), body);
        peer.answer().unwrap().command == "RECEIPT"
    }),
    ("HTTP", |broker, message| by_http(broker, "exchanges/%2F/amq.default/publish", message)),
    ("an import", |broker, message| by_http(broker, "queues/%2F/orders-0/messages/import", message)),
];

fn start(options: Options) -> Broker {
    let broker = Broker::start(options);
    with_file(|words| broker.ctl(words), &["set_schema", "order", "--type", "json"], ORDER);
    broker.ctl(&["add_super_stream", "orders", "--partitions", "2"]);
    broker
}

#[test]
fn each_way_into_a_partition_obeys_the_rule_and_takes_tombstones() {
    let mut broker = start(Options::log().http().stomp().streams().kafka());
    set_rule(&broker, "orders", "#", "reject");
    broker.restart();
    let messages = [(VALID, false), ("", true), (INVALID, false), ("", false), (INVALID, true)];
    let taken = WAYS.iter().map(|(way, publish)| (*way, messages.map(|message| publish(&broker, message))));
    assert_eq!(Vec::from_iter(taken.filter(|(_, taken)| *taken != [true, true, false, false, false])), []);
    let stored = broker.http().get("queues/%2F/orders-0/messages?count=100");
    assert_eq!(stored.as_array().unwrap().len(), 2 * WAYS.len());
    let rule = &broker.http().get("validations")[0];
    assert_eq!([&rule["valid"], &rule["invalid"]], [WAYS.len(), 3 * WAYS.len()]);
}

#[test]
fn key_of_a_partition_is_that_of_its_binding_whatever_its_name() {
    let broker = start(Options::log().streams().kafka());
    let created =
        StreamPeer::log_in(broker.stream_address(), "guest", "guest").call(key::CREATE_SUPER_STREAM, |it| {
            it.string("sales").strings(&["north"]).strings(&["eu"]).pairs(&[]);
        });
    assert_eq!(created, Code::Ok as u16);
    set_rule(&broker, "sales", "eu", "reject");
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("bound"));
    peer.bind(1, "bound", "sales", "eu");
    let mut kafka = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest");
    assert_eq!([INVALID, VALID].map(|body| kafka.produce("sales", &Record::of(body)).is_ok()), [false, true]);
    eventually(|| (peer.counts(1, "bound").0 == 1).then_some(()));
}

#[test]
fn rule_covers_the_partitions_of_its_key_and_spares_tombstones_of_streams_only() {
    let broker = start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("bound"));
    peer.bind(1, "bound", "orders", "1");
    set_rule(&broker, "orders", "1", "reject");
    let taken =
        ["orders-0", "orders-1", "bound"].map(|key| by_amqp(&broker, ("", key), &[], (INVALID, false)));
    assert_eq!(taken, [true, false, true]);

    set_rule(&broker, "amq.default", "#", "reject");
    assert!(by_amqp(&broker, ("", "orders-0"), &[], ("", true)));
    assert!(!by_amqp(&broker, ("", "orders-0"), &["bound"], ("", true)));
    set_rule(&broker, "amq.topic", "#", "reject");
    assert!(!by_amqp(&broker, ("amq.topic", "k"), &[], ("", true)));
}
