//! What operators see of the clients of AMQP 1.0, and what they can do to them.

use posthouse_amqp10::composites::performatives::{Begin, Open};
use posthouse_amqp10::composites::{OwnedMap, Text};
use posthouse_amqp10::types::Value;
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::{Amqp10Peer, Broker, Options};
use serde_json::json;

use super::{ACCEPTED, both_ways};
use crate::audit::{Audit, lines, search};
use crate::management::eventually;

#[test]
fn connection_its_session_and_its_messages_are_listed_under_its_protocol() {
    let broker = Broker::start(Options::memory().http());
    let open = Open { container_id: Text("billing"), ..Open::default() };
    let mut peer = Amqp10Peer::open(broker.address(), "guest", &open).unwrap();
    let (out, back) = both_ways(&mut peer, "q");
    peer.publish(out, &["a", "b", "c"]);
    peer.drain(back, 2);
    peer.settle(0, 0, ACCEPTED);
    let classic = "queue_type=\"rabbit_classic_queue\"";
    for line in [
        "messages_received_total{protocol=\"amqp10\"} 3".to_owned(),
        "messages_confirmed_total{protocol=\"amqp10\"} 3".to_owned(),
        format!("messages_delivered_total{{protocol=\"amqp10\",{classic}}} 2"),
        format!("messages_acknowledged_total{{protocol=\"amqp10\",{classic}}} 1"),
        "messages_received_total{protocol=\"amqp091\"} 0".to_owned(),
        "publishers{protocol=\"amqp10\"} 1".to_owned(),
        "consumers{protocol=\"amqp10\"} 1".to_owned(),
    ] {
        eventually(|| {
            broker.metrics().text("metrics").1.contains(&format!("_global_{line}\n")).then_some(())
        });
    }
    for (path, expected) in [
        (
            "connections?columns=protocol,user,channels",
            json!({"protocol": "AMQP 1-0", "user": "guest", "channels": 1}),
        ),
        (
            "channels?columns=number,messages_unacknowledged",
            json!({"number": 1, "messages_unacknowledged": 1}),
        ),
    ] {
        assert_eq!(broker.http().get(path), json!([expected]));
    }
    let consumer = &broker.http().get("consumers")[0];
    assert_eq!([&consumer["consumer_tag"], &consumer["channel_details"]["client"]], ["q", "billing"]);
    let channel = &broker.http().get("channels?client=bill")[0];
    for details in [&consumer["channel_details"], &channel["connection_details"]] {
        assert_eq!(details["protocol"], "AMQP 1-0");
    }
    assert_eq!(broker.http().get("health/checks/protocol-listener/amqp10")["status"], "ok");
    broker.ctl(&["close_all_connections", "for a test"]);
    assert_eq!(peer.ended(), "close amqp:connection:forced");
    broker.peer().await_counts(1, "q", (2, 0));
}

#[test]
fn limits_refuse_connections_sessions_and_queues_and_a_quota_pauses_a_publisher() {
    let broker = Broker::start(Options::log());
    broker.ctl(&["set_vhost_limits", r#"{"max-connections":2,"max-queues":1}"#]);
    broker.ctl(&["set_user_limits", "guest", r#"{"max-stored-bytes":1000,"max-channels":2}"#]);
    let [mut publisher, mut consumer] = [(); 2].map(|()| Amqp10Peer::guest(broker.address()));
    let third = Amqp10Peer::open(broker.address(), "guest", &Open::default());
    assert_eq!(third.err().unwrap(), "amqp:resource-limit-exceeded");
    let out = publisher.sender("q").unwrap();
    for refused in [publisher.sender("other"), consumer.receiver("in", source("topic://t"))] {
        assert_eq!(refused.unwrap_err(), "amqp:resource-limit-exceeded");
    }
    publisher.publish(out, &[&"x".repeat(1001)]);
    eventually(|| broker.ctl(&["list_connections", "state"]).contains("throttled").then_some(()));
    publisher.transfer(out, &message("second"), None);
    let back = consumer.receiver("in", source("q")).unwrap();
    assert_eq!(consumer.drain(back, 5).len(), 1);
    consumer.settle(0, 0, ACCEPTED);
    consumer.grant(back, 1, false);
    assert_eq!(consumer.receive(back).unwrap().text(), "second");
    let mut begin = Vec::new();
    posthouse_amqp10::frame::write(&mut begin, posthouse_amqp10::frame::Kind::Amqp, 1, &Begin::default());
    consumer.write(&begin);
    assert_eq!(consumer.ended(), "close amqp:resource-limit-exceeded");
}

#[test]
fn audit_log_has_logins_changes_and_denials() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::log().http()));
    broker.ctl(&["add_user", "ann", "ann"]);
    broker.ctl(&["set_permissions", "ann", "^ann", "^ann", "^ann"]);
    assert!(Amqp10Peer::log_in(broker.address(), "ann", "wrong").is_err());
    let mut ann = Amqp10Peer::open(broker.address(), "ann", &Open::default()).unwrap();
    ann.receiver("in", source("ann")).unwrap();
    ann.receiver("other", source("/queues/other")).unwrap_err();
    ann.sender("topic://t").unwrap_err();
    let (pair, exchange) =
        (both_ways(&mut ann, "/management"), OwnedMap::new(|map| _ = map.string("type").string("fanout")));
    let binding = OwnedMap::new(|map| {
        map.string("source").string("ann-x").string("destination_queue").string("ann");
        map.string("binding_key").string("k").string("arguments").map(|_| {});
    });
    for (method, path, body) in [
        ("PUT", "/exchanges/ann-x", Value::Map(exchange.pairs())),
        ("POST", "/bindings", Value::Map(binding.pairs())),
        ("DELETE", "/queues/ann/messages", Value::Null),
        ("DELETE", "/queues/other", Value::Null),
        ("DELETE", "/exchanges/ann-x", Value::Null),
        ("DELETE", "/queues/ann", Value::Null),
    ] {
        ann.manage(pair, method, path, body);
    }
    let expected = [
        "login denied",
        "login succeeded",
        "open_vhost succeeded",
        "declare_queue ann succeeded",
        "consume ann succeeded",
        "consume other denied",
        "publish amq.topic denied",
        "declare_exchange ann-x succeeded",
        "bind_queue ann succeeded",
        "purge_queue ann succeeded",
        "delete_queue other denied",
        "delete_exchange ann-x succeeded",
        "delete_queue ann succeeded",
    ];
    let found = || lines(&search(&broker, "user=ann&interface=amqp"), "action object outcome");
    assert_eq!(
        eventually(|| Some(found()).filter(|found| found.last().is_some_and(|last| last == expected[12]))),
        expected
    );
}
