//! A message that was sent with QoS 2 does not expire, while those behind it do.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_mqtt::property::Property;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;
use crate::mqtt::client;

/// Opens the persistent session that gets the messages.
pub(crate) fn reader(broker: &Broker) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &connect("reader", Version::V311, false)).0
}

/// Publishes a message that expires after two seconds.
pub(crate) fn publish_expiring(broker: &Broker, payload: &str, qos: Qos) {
    let mut writer = client(broker, Version::V5);
    let head = PublishHead { topic: "t", qos, id: 1, retain: false, dup: false };
    writer.publish_with(head, payload.as_bytes(), |properties| properties.number(Property::MessageExpiry, 2));
    writer.acknowledged(if qos == Qos::ExactlyOnce { Kind::PubRec } else { Kind::PubAck }, 1);
}

/// Subscribes, and receives a message without answering. Returns its packet identifier too.
pub(crate) fn with_unanswered(broker: &Broker) -> (MqttPeer, u16) {
    let mut peer = reader(broker);
    peer.subscribe("t", Qos::ExactlyOnce);
    publish_expiring(broker, "sent", Qos::ExactlyOnce);
    let id = peer.message().id;
    (peer, id)
}

/// Waits until expiry has left at most so many messages in the session's queue.
pub(crate) fn await_expiry(broker: &Broker, left: u64) {
    eventually(|| {
        let rows = broker.ctl(&["list_queues", "name", "messages"]);
        let row = rows.lines().find(|row| row.contains("readerqos1"))?;
        row.rsplit('\t').next()?.parse::<u64>().ok().filter(|messages| *messages <= left)
    });
}

/// Resumes the session, and checks that the sent message is repeated and no other follows.
#[track_caller]
pub(crate) fn expect_repeated(broker: &Broker, id: u16) {
    let mut peer = reader(broker);
    let again = peer.message();
    assert_eq!((again.id, &again.payload[..], again.dup), (id, &b"sent"[..], true));
    peer.acknowledge(Kind::PubRec, id);
    peer.acknowledged(Kind::PubRel, id);
    peer.acknowledge(Kind::PubComp, id);
    peer.subscribe("then", Qos::AtMostOnce);
    peer.disconnect();
}

#[test]
fn sent_message_does_not_expire_after_a_disconnect() {
    // v5:4.3.3-7
    let broker = Broker::start(Options::memory());
    let (mut peer, id) = with_unanswered(&broker);
    publish_expiring(&broker, "sent with QoS 1", Qos::AtLeastOnce);
    peer.message();
    peer.disconnect();
    publish_expiring(&broker, "not sent", Qos::ExactlyOnce);
    await_expiry(&broker, 2);
    expect_repeated(&broker, id);
    // With the argument, a crash would keep messages from expiring that were never sent.
    eventually(|| (!broker.ctl(&["list_queues", "arguments"]).contains("qos2-sent")).then_some(()));
}

#[test]
fn sent_message_does_not_expire_after_a_restart() {
    // v5:4.3.3-7
    let mut broker = Broker::start(Options::log());
    let (peer, id) = with_unanswered(&broker);
    peer.disconnect();
    publish_expiring(&broker, "not sent", Qos::ExactlyOnce);
    broker.restart();
    await_expiry(&broker, 1);
    expect_repeated(&broker, id);
}

#[test]
fn sent_message_does_not_expire_after_a_crash() {
    // v5:4.3.3-7
    let mut broker = Broker::start(Options::log());
    let (_peer, id) = with_unanswered(&broker);
    broker.kill();
    broker.start_again();
    publish_expiring(&broker, "not sent", Qos::ExactlyOnce);
    await_expiry(&broker, 1);
    expect_repeated(&broker, id);
}
