//! Recurring messages, and the headers of ActiveMQ's scheduler.

use std::time::UNIX_EPOCH;

use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Descriptor, Value, Writer};
use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Amqp10Peer, Broker, Consume, FieldValue, Handshake, Method, MqttPeer, Options, Peer, Properties, Queue,
    StompPeer, expect_method, table, text,
};

use super::scheduled::publish;
use crate::management::eventually;

pub(crate) fn every(period_ms: i32, repeats: i32) -> Properties {
    let headers =
        [("x-deliver-every", FieldValue::I32(period_ms)), ("x-deliver-repeat", FieldValue::I32(repeats))];
    Properties { headers: Some(table(headers)), message_id: Some("m".to_owned()), ..Properties::default() }
}

/// Starts a broker with the queue `q`.
fn start() -> (Broker, Peer) {
    let broker = Broker::start(Options::log().stomp());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    (broker, peer)
}

fn await_listed(broker: &Broker, column: &str, expected: &str) {
    eventually(|| (broker.ctl(&["list_scheduled", column]).trim() == expected).then_some(()));
}

/// Waits for a message that is due after two periods of 100 ms, and must be the next one.
pub(crate) fn expect_no_copy(peer: &mut Peer) {
    publish(peer, "", "q", super::scheduled::delayed(250), "last");
    peer.consume(1, &Consume::no_ack("q"));
    assert_eq!(peer.message(1).text(), "last");
}

#[test]
fn copies_name_the_id_that_cancels_them_and_do_not_recur_themselves() {
    let (broker, mut peer) = start();
    publish(&mut peer, "", "q", every(100, -1), "tick");
    await_listed(&broker, "rule", "every 100 ms");
    let listed = broker.ctl(&["list_scheduled", "id", "due_at"]);
    let (id, due_at) = listed.trim().split_once('\t').unwrap();
    let mut consumer = broker.peer();
    consumer.consume(1, &Consume::no_ack("q"));
    for number in 1..=4 {
        let copy = consumer.message(1).properties();
        assert_eq!(copy.message_id, Some(format!("m:{number}")));
        assert_eq!(copy.headers, Some(table([("x-schedule-id", text(id))])));
    }
    consumer.close();
    broker.ctl(&["cancel_scheduled", "--id", id, "--due-at", due_at]);
    broker.ctl(&["purge_queue", "q"]);
    expect_no_copy(&mut peer);
}

#[test]
fn full_queue_holds_back_one_copy_and_loses_none() {
    let (broker, mut peer) = start();
    broker.ctl(&["set_policy", "short", "^q$", r#"{"max-length":1,"overflow":"reject-publish"}"#]);
    publish(&mut peer, "", "q", every(1, 2), "tick");
    await_listed(&broker, "remaining", "2");
    peer.consume(1, &Consume::no_ack("q"));
    assert_eq!([(); 3].map(|()| peer.message(1).properties().message_id.unwrap()), ["m:1", "m:2", "m:3"]);
    await_listed(&broker, "id", "");
}

#[test]
fn copies_follow_the_permissions_and_quotas_of_their_publisher() {
    let (broker, mut peer) = start();
    let permit = |write| broker.ctl(&["set_permissions", "ann", "", write, ""]);
    broker.ctl(&["add_user", "ann", "secret"]);
    permit(".*");
    let mut ann = broker.peer_with(&Handshake::plain("ann", "secret"));
    publish(&mut ann, "", "q", every(100, -1), "tick");
    await_listed(&broker, "user", "ann");
    ann.close();
    permit("^other$");
    await_listed(&broker, "parked", "forbidden");
    broker.ctl(&["purge_queue", "q"]);
    broker.ctl(&["set_user_limits", "ann", r#"{"max-publish-messages-per-second":0}"#]);
    permit(".*");
    await_listed(&broker, "parked", "");
    expect_no_copy(&mut peer);
    broker.ctl(&["clear_user_limits", "ann", "all"]);
    assert_eq!(peer.message(1).text(), "tick");
    broker.ctl(&["delete_user", "ann"]);
    await_listed(&broker, "parked", "user_deleted");
}

#[test]
fn message_counts_for_the_limit_while_it_moves_to_its_next_time() {
    const POINT: &str = "schedule.renewing";
    let broker = Broker::start(Options::log().standalone("it pauses the thread of one process"));
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    broker.ctl(&["set_vhost_limits", r#"{"max-scheduled-messages":1}"#]);
    broker.fail_at(POINT, "pause");
    publish(&mut peer, "", "q", every(1, 1), "tick");
    broker.await_fail_point(POINT);
    let scheduled = || broker.ctl(&["list_vhosts", "messages_scheduled"]);
    assert_eq!(scheduled().trim(), "1");
    peer.select_confirms(1);
    publish(&mut peer, "", "q", every(1, 1), "too many");
    expect_method!(peer, 1, Method::BasicNack { .. });
    broker.fail_at(POINT, "off");
    peer.await_counts(1, "q", (2, 0));
    assert_eq!(scheduled().trim(), "0");
}

#[test]
fn copies_wait_for_the_bytes_in_queues_but_not_for_those_of_their_own_message() {
    for command in [&["set_vhost_limits"][..], &["set_user_limits", "guest"]] {
        let (broker, mut peer) = start();
        broker.ctl(&[command, &[r#"{"max-stored-bytes":50000}"#]].concat());
        publish(&mut peer, "", "q", every(100, -1), &"x".repeat(60_000));
        let is_held_up = || {
            let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
            let due_ms: u128 = broker.ctl(&["list_scheduled", "due_at"]).trim().parse().ok()?;
            (due_ms + 300 < now_ms).then_some(())
        };
        eventually(is_held_up);
        broker.ctl(&["purge_queue", "q"]);
        let mut consumer = broker.peer();
        consumer.consume(1, &Consume::no_ack("q"));
        assert_eq!(consumer.message(1).text().len(), 60_000);
    }
}

#[test]
fn stomp_and_mqtt_repeat_messages_and_amqp_0_9_1_carries_activemqs_headers_along() {
    let (broker, mut peer) = start();
    let headers =
        Some(table([("AMQ_SCHEDULED_DELAY", text("600000")), ("AMQ_SCHEDULED_CRON", text("never"))]));
    peer.consume(1, &Consume::no_ack("q"));
    publish(&mut peer, "", "q", Properties { headers: headers.clone(), ..Properties::default() }, "now");
    assert_eq!(peer.message(1).properties().headers, headers);

    let mut stomp = StompPeer::guest(broker.stomp_address());
    let send = "SEND destination:/amq/queue/q AMQ_SCHEDULED_PERIOD:5";
    for end in ["ABORT", "COMMIT"] {
        stomp.call("BEGIN transaction:t", "");
        stomp.call(&format!("{send} AMQ_SCHEDULED_REPEAT:1 transaction:t"), end);
        stomp.call(&format!("{end} transaction:t"), "");
    }
    assert_eq!([(); 2].map(|()| peer.message(1).text()), ["COMMIT"; 2]);
    let (_, cause) = stomp.refused(&format!("{send} AMQ_SCHEDULED_REPEAT:-1"), "");
    assert!(cause.contains("'AMQ_SCHEDULED_PERIOD' to be at least 100 ms"), "{cause}");

    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &connect("device", Version::V5, true));
    let head = PublishHead { topic: "$queue/q", qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    device.publish_with(head, b"mqtt", |properties| {
        properties.user("x-deliver-every", "5");
        properties.user("x-deliver-repeat", "1");
    });
    assert_eq!(device.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
    for copy in [(); 2].map(|()| peer.message(1)) {
        assert_eq!(copy.text(), "mqtt");
        assert_eq!(copy.properties().headers.unwrap().get("x-mqtt-user-properties"), None);
    }
}

#[test]
fn copies_of_a_jms_message_have_their_own_ids_and_lifetimes() {
    let (broker, _) = start();
    let mut peer = Amqp10Peer::guest(broker.address());
    let (sender, receiver) =
        (peer.sender("/queues/q").unwrap(), peer.receiver("r", source("/queues/q")).unwrap());
    for delay in [Value::Byte(50), Value::Int(50), Value::Long(50), Value::Ulong(50), Value::String("50")] {
        let (mut payload, end_ms) = (Vec::new(), UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 600_000);
        Writer::new(&mut payload).composite(0x73, |fields| {
            (0..7).fold(fields.string("ID:a"), |fields, _| fields.null()).timestamp(end_ms);
        });
        Writer::new(&mut payload).descriptor(Descriptor::Code(0x74)).map(|map| {
            map.string("AMQ_SCHEDULED_DELAY").value(delay).string("own").int(7);
            map.string("AMQ_SCHEDULED_REPEAT").int(1);
        });
        let body = message("tick");
        payload.extend_from_slice(Sections::parse(&body).unwrap().body);
        peer.try_publish(sender, &payload).unwrap();
        peer.grant(receiver, 2, false);
        for id in ["ID:a:1", "ID:a:2"] {
            let copy = peer.receive(receiver).unwrap();
            let Sections { properties, application_properties, .. } = Sections::parse(&copy.payload).unwrap();
            assert_eq!((copy.text().as_str(), properties.message_id), ("tick", Some(Value::String(id))));
            assert!(properties.absolute_expiry_time >= Some(end_ms + 50), "{delay:?}");
            let names: Vec<_> =
                application_properties.flatten().filter_map(|(name, _)| name.as_text()).collect();
            assert_eq!(names, ["own", "scheduledJobId"]);
        }
    }
}
