//! Topics that mean something to the broker: `$SYS`, `$queue`, `$stream` and `$delayed`.

use posthouse_mqtt::packet::{Connect, Kind, Login, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Exchange, MqttPeer, Options, Queue, table, text};

use crate::mqtt::{broker, client, unique};

#[test]
fn state_of_the_broker_is_there_for_new_subscribers() {
    let broker = broker();
    let mut peer = client(&broker, Version::V5);
    peer.subscribe("$SYS/broker/uptime", Qos::AtMostOnce);
    let uptime = peer.message();
    assert_eq!((&*uptime.topic, uptime.retain), ("$SYS/broker/uptime", true));
    let shown = String::from_utf8(uptime.payload).unwrap();
    assert!(shown.strip_suffix(" seconds").is_some_and(|number| number.parse::<u64>().is_ok()), "{shown}");
    peer.subscribe("$SYS/broker/+/connected", Qos::AtLeastOnce);
    assert_eq!(peer.message().topic, "$SYS/broker/clients/connected");
}

#[test]
fn bridges_of_other_brokers_are_shown() {
    let (broker, bridge) = (broker(), unique("edge"));
    let (mut other, mut peer) = (client(&broker, Version::V311), client(&broker, Version::V311));
    let topic = format!("$SYS/broker/connection/{bridge}/state");
    other.publish(&topic, b"1", Qos::AtLeastOnce, 1);
    other.acknowledged(Kind::PubAck, 1);
    peer.subscribe(&topic, Qos::AtLeastOnce);
    let known = peer.message();
    assert_eq!((&known.topic, &known.payload[..], known.retain), (&topic, &b"1"[..], true));
    other.publish(&topic, b"0", Qos::AtLeastOnce, 2);
    assert_eq!(peer.message().payload, b"0");
}

#[test]
fn bridges_are_shown_only_in_their_virtual_host() {
    let broker = Broker::start(Options::log());
    broker.ctl(&["add_vhost", "other"]);
    broker.ctl(&["set_permissions", "-p", "other", "guest", ".*", ".*", ".*"]);
    let login = Login { user: Some("other:guest"), password: Some(b"guest") };
    let stranger = Connect { login, ..connect("stranger", Version::V5, true) };
    let mut stranger = MqttPeer::open(broker.mqtt_address(), &stranger).0;
    let (mut own, mut watcher) = (client(&broker, Version::V5), client(&broker, Version::V5));
    let topic = |name: &str| format!("$SYS/broker/connection/{name}/state");
    let show = |peer: &mut MqttPeer, name: &str, state: &[u8]| {
        peer.publish(&topic(name), state, Qos::AtLeastOnce, 1);
        peer.acknowledged(Kind::PubAck, 1);
    };
    show(&mut stranger, "before", b"1");
    watcher.subscribe(&topic("+"), Qos::AtMostOnce);
    show(&mut stranger, "edge", b"0");
    show(&mut own, "edge", b"1");
    let first = watcher.message();
    assert_eq!((first.topic, &first.payload[..]), (topic("edge"), &b"1"[..]));
    stranger.subscribe(&topic("edge"), Qos::AtMostOnce);
    assert_eq!(stranger.message().payload, b"0");
}

#[test]
fn queues_of_amqp_programs_are_published_to_and_consumed_from() {
    let (broker, queue) = (broker(), unique("or.ders"));
    let (mut device, mut worker) = (client(&broker, Version::V5), broker.peer());
    let topic = format!("$queue/{queue}");
    assert!(device.subscribe(&topic, Qos::AtLeastOnce).is_error(), "there is no such queue");
    worker.declare(1, &Queue::durable(&queue));
    device.publish(&topic, b"from a device", Qos::AtLeastOnce, 1);
    device.acknowledged(Kind::PubAck, 1);
    assert_eq!(worker.get(1, &queue, true).unwrap().text(), "from a device");
    assert_eq!(device.subscribe(&topic, Qos::ExactlyOnce), Reason::GRANTED_QOS_1);
    worker.publish(1, "", &queue, "from a worker");
    let arrived = device.message();
    assert_eq!((&arrived.topic, &arrived.payload[..]), (&topic, &b"from a worker"[..]));
    assert!(
        arrived.properties.contains(&format!("\"x-routing-key\", \"{queue}\"")),
        "{}",
        arrived.properties
    );
    device.acknowledge(Kind::PubAck, arrived.id);
    device.disconnect();
    worker.await_counts(1, &queue, (0, 0));
}

#[test]
fn streams_are_read_from_an_offset() {
    let (broker, stream) = (broker(), unique("log"));
    let (mut device, mut worker) = (client(&broker, Version::V5), broker.peer());
    let arguments = table([("x-queue-type", text("stream"))]);
    worker.declare(1, &Queue { arguments, ..Queue::durable(&stream) });
    ["a", "b", "c"].iter().for_each(|body| worker.publish(1, "", &stream, body));
    worker.await_counts(1, &stream, (3, 0));
    assert_eq!(device.subscribe(&format!("$stream/{stream}?offset=1"), Qos::AtMostOnce), Reason::SUCCESS);
    for (body, offset) in [("b", 1), ("c", 2)] {
        let arrived = device.message();
        assert_eq!(arrived.payload, body.as_bytes());
        assert!(
            arrived.properties.contains(&format!("\"x-stream-offset\", \"{offset}\"")),
            "{}",
            arrived.properties
        );
    }
}

#[test]
fn delayed_messages_wait_in_the_schedule() {
    let (broker, topic) = (broker(), unique("later"));
    let (mut device, mut watcher) = (client(&broker, Version::V311), client(&broker, Version::V311));
    watcher.subscribe(&topic, Qos::AtMostOnce);
    device.publish(&format!("$delayed/3600/{topic}"), b"x", Qos::ExactlyOnce, 1);
    device.acknowledged(Kind::PubRec, 1);
    let listed = broker.ctl(&["list_scheduled", "-s", "--count", "1000", "routing_key"]);
    assert!(listed.lines().any(|key| key == topic), "{listed}");
    device.publish(&format!("$delayed/0/{topic}"), b"now", Qos::AtMostOnce, 0);
    assert_eq!(watcher.message().payload, b"now");
}

#[test]
fn amqp_programs_bind_with_mqtt_filters_to_an_x_mqtt_topic_exchange() {
    let broker = Broker::start(Options::memory());
    let mut worker = broker.peer();
    worker.declare_exchange(1, &Exchange::named("devices", "x-mqtt-topic"));
    worker.bind_exchange(1, "devices", "amq.topic", "#");
    let queue = worker.server_named(1);
    worker.bind(1, &queue, "devices", "spBv1.0/+/data/#");
    let mut device = client(&broker, Version::V5);
    for topic in ["spBv1/0/a/data", "spBv1.0/a/data/1", "spBv1.0/a/b/data", "spBv1.0/a.b/data"] {
        device.publish(topic, topic.as_bytes(), Qos::AtLeastOnce, 1);
        device.acknowledged(Kind::PubAck, 1);
    }
    let arrived: Vec<_> = std::iter::from_fn(|| Some(worker.get(1, &queue, true)?.text())).collect();
    assert_eq!(arrived, ["spBv1.0/a/data/1", "spBv1.0/a.b/data"]);
}
