//! QoS 2 messages that expire or are delivered later are published once, wherever a crash ends the log.

use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use posthouse_mqtt::packet::{Connect, Kind, PublishHead, Qos, Version};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;
use crate::mqtt::durable_queue;

const READER_QUEUE: &str = "mqtt-subscription-readerqos1";

type Write<'a> = &'a dyn Fn(&mut PropertyWriter<'_>);

/// Opens a persistent session.
fn durable(broker: &Broker, id: &str) -> MqttPeer {
    let mut written = Vec::new();
    PropertyWriter::new(&mut written).number(Property::SessionExpiry, 1_000);
    let properties = Properties::parse(&written, Kind::Connect).unwrap();
    MqttPeer::open(broker.mqtt_address(), &Connect { properties, ..connect(id, Version::V5, false) }).0
}

/// Starts a broker with an absent subscriber of `t`.
fn start(options: Options) -> Broker {
    let broker = Broker::start(options);
    let mut reader = durable(&broker, "reader");
    reader.subscribe("t", Qos::AtLeastOnce);
    reader.disconnect();
    broker
}

/// Sends a message on a new connection, and does not release it.
fn send(broker: &Broker, topic: &str, id: u16, write: Write<'_>) -> Reason {
    let mut writer = durable(broker, "writer");
    let head = PublishHead { topic, qos: Qos::ExactlyOnce, id, retain: false, dup: false };
    writer.publish_with(head, id.to_string().as_bytes(), write);
    writer.acknowledged(Kind::PubRec, id)
}

/// Erases the log from its last mark on, as a crash during that write does.
fn tear_last_mark(broker: &Broker) {
    const MARK: &[u8] = b"x-mqtt-packet-id";
    let paths = std::fs::read_dir(broker.data_dir().join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut torn = 0;
    for path in paths.filter(|path| path.is_file()) {
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.truncate(64 << 10);
        if let Some(at) = bytes.windows(MARK.len()).rposition(|window| window == MARK) {
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            file.write_all_at(&vec![0; bytes.len() - at], at as u64).unwrap();
            torn += 1;
        }
    }
    assert_eq!(torn, 1);
}

/// Returns the messages in the subscriber's queue.
fn queued(broker: &Broker) -> usize {
    let rows = broker.ctl(&["list_queues", "name", "messages"]);
    rows.lines()
        .find_map(|row| row.strip_prefix(&durable_queue(broker, READER_QUEUE))?.trim().parse().ok())
        .unwrap()
}

/// Resends one message whose write a crash has torn, and one that has survived. Returns the broker.
fn resend_after_crashes(options: Options, topic: &str, write: Write<'_>) -> Broker {
    let mut broker = start(options.standalone("it tears a write in the log of one process"));
    for (id, is_torn) in [(1, true), (2, false)] {
        assert_eq!(send(&broker, topic, id, write), Reason::SUCCESS);
        broker.kill();
        if is_torn {
            tear_last_mark(&broker);
        }
        broker.start_again();
        assert_eq!(send(&broker, topic, id, write), Reason::SUCCESS);
    }
    broker
}

fn options_of_each_queue_type() -> [Options; 2] {
    ["classic", "quorum"].map(|kind| Options::log().http().set("POSTHOUSE__MQTT__DURABLE_QUEUE_TYPE", kind))
}

#[test]
fn message_with_an_expiry_is_published_once() {
    for options in options_of_each_queue_type() {
        let broker = resend_after_crashes(options, "t", &|out| out.number(Property::MessageExpiry, 1_000));
        assert_eq!(queued(&broker), 2);
    }
}

#[test]
fn message_with_a_delivery_time_is_published_once() {
    let at_ms = (SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() + 1_000_000).to_string();
    let broker = resend_after_crashes(Options::log(), "t", &|out| out.user("x-opt-delivery-time", &at_ms));
    assert_eq!(queued(&broker), 2);
}

#[test]
fn delayed_message_is_scheduled_once() {
    for options in options_of_each_queue_type() {
        let mut broker = resend_after_crashes(options, "$delayed/1000/t", &|_| {});
        assert_eq!(broker.ctl(&["list_scheduled", "-s"]).lines().count(), 2);
        broker.stop();
        broker.check();
    }
}

#[test]
fn delayed_message_that_the_schedule_refuses_can_be_resent() {
    let broker = start(Options::log());
    broker.ctl(&["set_vhost_limits", r#"{"max-scheduled-messages": 0}"#]);
    assert_eq!(send(&broker, "$delayed/1/t", 1, &|_| {}), Reason::QUOTA_EXCEEDED);
    broker.ctl(&["clear_vhost_limits"]);
    assert_eq!(send(&broker, "$delayed/1/t", 1, &|_| {}), Reason::SUCCESS);
    assert_eq!(durable(&broker, "reader").message().payload, b"1");
}

#[test]
fn mark_outlives_its_expired_message() {
    let mut broker = start(Options::log());
    send(&broker, "t", 1, &|out| out.number(Property::MessageExpiry, 1));
    eventually(|| (queued(&broker) == 0).then_some(()));
    for is_killed in [true, false] {
        if is_killed {
            broker.kill()
        } else {
            broker.stop()
        }
        broker.start_again();
        send(&broker, "t", 1, &|_| {});
        assert_eq!(queued(&broker), 0);
    }
}

#[test]
fn first_message_of_a_session_is_published_once_although_its_queue_of_marks_is_new() {
    let mut broker = start(Options::log());
    for (round, pause_us) in [0, 100, 300, 600, 1_000, 2_000, 4_000].into_iter().enumerate() {
        let id = format!("writer-{round}");
        let mut writer = durable(&broker, &id);
        writer.publish("t", b"once", Qos::ExactlyOnce, 1);
        // Varies the moment of the crash; the result is the same for each.
        std::thread::sleep(Duration::from_micros(pause_us));
        broker.kill();
        broker.start_again();
        let mut writer = durable(&broker, &id);
        writer.publish("t", b"once", Qos::ExactlyOnce, 1);
        assert_eq!(writer.acknowledged(Kind::PubRec, 1), Reason::SUCCESS);
        assert_eq!(queued(&broker), round + 1);
    }
}
