//! Destinations, headers, arguments and transactions.

use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Descriptor, Writer};
use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::amqp10::message;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Amqp10Peer, Broker, FieldValue, Method, MqttPeer, Options, Properties, Publish, Queue, StompPeer,
    expect_method, table, text,
};

use super::choose;

/// Starts a broker with the queue `q`.
fn start() -> Broker {
    let broker = Broker::start(Options::log().stomp());
    broker.peer().declare(1, &Queue::durable("q"));
    broker
}

/// Checks that senders and consumers create and use a queue of exactly this name.
fn assert_is_literal(broker: &Broker, name: &str) {
    let (mut stomp, mut peer) = (StompPeer::guest(broker.stomp_address()), broker.peer());
    stomp.call(&format!("SEND destination:/queue/{name}"), "");
    assert_eq!(peer.delete(1, name), 1, "{name}");
    let mut amqp = Amqp10Peer::guest(broker.address());
    let link = amqp.sender(name).unwrap();
    amqp.publish(link, &["sent"]);
    assert_eq!(peer.delete(1, name), 1, "{name}");
    stomp.call(&format!("SUBSCRIBE id:s destination:/queue/{name}"), "");
    peer.publish(1, "", name, "received");
    assert_eq!(stomp.message().text(), "received");
}

#[test]
fn destination_without_a_meaning_here_is_a_name_unless_the_broker_is_strict() {
    let broker = start();
    for name in ["jobs?type=pdf", "jobs.*", "jobs.>", "ActiveMQ.Statistics.own"] {
        assert_is_literal(&broker, name);
    }
    choose(&broker, "strict");
    let (_, cause) = StompPeer::guest(broker.stomp_address()).refused("SEND destination:/queue/other.*", "");
    assert!(cause.contains("wildcards"), "{cause}");
}

#[test]
fn every_destination_is_a_name_in_0_3() {
    let broker = start();
    choose(&broker, "0.3");
    for name in ["prices,eu", "jobs?consumer.priority=1", "Consumer.a.VirtualTopic.b"] {
        assert_is_literal(&broker, name);
    }
    assert!(!broker.ctl(&["list_bindings"]).contains("amq.topic"));
    let (mut stomp, mut peer) = (StompPeer::guest(broker.stomp_address()), broker.peer());
    peer.bind(1, "q", "amq.topic", "App::Job");
    stomp.call("SEND destination:App::Job", "queue");
    stomp.call("SEND destination:App::Job destination-type:MULTICAST", "topic");
    assert_eq!([peer.drain(1, "App::Job"), peer.drain(1, "q")], [["queue"], ["topic"]]);
}

/// Checks that a message with this header arrives at once and with the header, from AMQP 0-9-1, STOMP and MQTT.
fn assert_is_own(broker: &Broker, name: &str, value: &str) {
    let mut peer = broker.peer();
    let properties = Properties { headers: Some(table([(name, text(value))])), ..Properties::default() };
    peer.publish_with(1, &Publish { properties, ..Publish::to("", "q") });
    let send = format!("SEND destination:/amq/queue/q {name}:{value} AMQ_SCHEDULED_DELAY:1");
    StompPeer::guest(broker.stomp_address()).call(&send, "");
    peer.await_counts(1, "q", (2, 0));
    for _ in 0..2 {
        assert_eq!(
            peer.get(1, "q", true).unwrap().properties().headers.unwrap().get(name),
            Some(&text(value))
        );
    }
    peer.bind(1, "q", "amq.topic", "t");
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &connect("device", Version::V5, true));
    let head = PublishHead { topic: "t", qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
    device.publish_with(head, b"mqtt", |properties| properties.user(name, value));
    assert_eq!(device.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
    let headers = peer.get(1, "q", true).unwrap().properties().headers.unwrap();
    assert_eq!(
        headers.get("x-mqtt-user-properties"),
        Some(&FieldValue::Array(vec![text(name), text(value)]))
    );
}

#[test]
fn headers_that_are_no_schedule_are_the_applications_own_unless_the_broker_is_strict() {
    let broker = start();
    for (name, value) in [("x-deliver-every", "weekday"), ("x-deliver-repeat", "3"), ("x-deliver-cron", "no")]
    {
        assert_is_own(&broker, name, value);
    }
    choose(&broker, "strict");
    let send = "SEND destination:/amq/queue/q x-deliver-every:weekday";
    assert!(StompPeer::guest(broker.stomp_address()).refused(send, "").1.contains("x-deliver-every"));
}

#[test]
fn valid_schedules_are_the_applications_own_in_0_3() {
    let broker = start();
    choose(&broker, "0.3");
    assert_is_own(&broker, "x-deliver-every", "3600000");
    let mut payload = Vec::new();
    Writer::new(&mut payload)
        .descriptor(Descriptor::Code(0x74))
        .map(|map| _ = map.string("AMQ_SCHEDULED_DELAY").int(3_600_000));
    payload.extend_from_slice(Sections::parse(&message("now")).unwrap().body);
    let mut amqp = Amqp10Peer::guest(broker.address());
    let link = amqp.sender("/queues/q").unwrap();
    amqp.try_publish(link, &payload).unwrap();
    broker.peer().await_counts(1, "q", (1, 0));
}

#[test]
fn group_of_jms_is_spread_over_all_consumers_in_0_3() {
    let broker = start();
    choose(&broker, "0.3");
    let mut stomp = StompPeer::guest(broker.stomp_address());
    // Each consumer has room for one message.
    for (id, delay_ms) in [0, 0, 1, 1].into_iter().enumerate() {
        stomp.call(&format!("SUBSCRIBE id:{id} destination:/amq/queue/q ack:client prefetch-count:1"), "");
        stomp
            .call(&format!("SEND destination:/amq/queue/q JMSXGroupID:g AMQ_SCHEDULED_DELAY:{delay_ms}"), "");
        assert_eq!(stomp.message().header("subscription"), id.to_string());
    }
}

#[test]
fn arguments_that_0_3_ignored_never_fail_a_declaration() {
    let broker = start();
    let mut peer = broker.peer();
    for queue_type in ["classic", "quorum", "stream"] {
        for value in ["brotli", "gzip"] {
            let arguments = table([
                ("x-queue-type", text(queue_type)),
                ("x-stream-compression", text(value)),
                ("x-stream-gzip-level", text(value)),
                ("x-stream-zstd-level", text(value)),
                ("x-kafka-timestamp-before-max-ms", text(value)),
                ("x-kafka-timestamp-after-max-ms", text(value)),
            ]);
            peer.declare(1, &Queue { arguments, ..Queue::durable(queue_type) });
        }
    }
}

#[test]
fn transaction_may_fill_the_watermark_and_exceed_it_in_0_3() {
    for (watermark, release) in [("128MiB", None), ("64MiB", Some("0.3"))] {
        let options = Options::log().set("POSTHOUSE__MEMORY__BUDGET", "16MiB");
        let broker = Broker::start(options.set("POSTHOUSE__MEMORY__WATERMARK", watermark));
        release.inspect(|release| choose(&broker, release));
        let (mut peer, body) = (broker.peer(), vec![b'x'; 1_000_000]);
        peer.declare(1, &Queue::durable("q"));
        peer.call(1, &Method::TxSelect {});
        (0..80).for_each(|_| peer.publish_with(1, &Publish { body: &body, ..Publish::to("", "q") }));
        peer.send(1, &Method::TxCommit {});
        expect_method!(peer, 1, Method::TxCommitOk {});
        broker.peer().await_counts(1, "q", (80, 0));
    }
}

#[test]
fn get_over_http_is_shortened_by_a_low_watermark_only_since_0_4() {
    let options = Options::log().http().set("POSTHOUSE__MEMORY__BUDGET", "16MiB");
    let broker = Broker::start(options.set("POSTHOUSE__MEMORY__WATERMARK", "64MiB"));
    let (mut peer, body) = (broker.peer(), vec![b'x'; 1_000_000]);
    peer.declare(1, &Queue::durable("q"));
    (0..8).for_each(|_| peer.publish_with(1, &Publish { body: &body, ..Publish::to("", "q") }));
    let request = serde_json::json!({"count": 8, "encoding": "auto", "ackmode": "ack_requeue_true"});
    for (release, expected) in [("0.4", 1..8), ("0.3", 8..9)] {
        choose(&broker, release);
        peer.await_counts(1, "q", (8, 0));
        let count = broker.http().send("POST", "queues/%2F/q/get", &request).1.as_array().unwrap().len();
        assert!(expected.contains(&count), "{release}: {count}");
    }
}
