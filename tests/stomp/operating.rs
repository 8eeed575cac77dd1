//! What operators see of STOMP's clients, and what they can do to them.

use posthouse_testkit::{Broker, Options, StompPeer};
use serde_json::json;

use super::guest;
use crate::audit::{Audit, lines, search};
use crate::management::eventually;

#[test]
fn connection_and_its_messages_are_counted_under_its_protocol() {
    let broker = Broker::start(Options::memory().http().stomp());
    let mut peer = guest(&broker);
    peer.call("SUBSCRIBE id:s destination:q ack:client-individual", "");
    peer.send("SEND destination:q", "");
    peer.call("SEND destination:q", "");
    let (first, _) = (peer.message(), peer.message());
    peer.ack(&first);
    let connections = broker.http().get("connections?columns=protocol,user");
    assert_eq!(connections, json!([{"protocol": "STOMP 1.2", "user": "guest"}]));
    assert_eq!(broker.http().get("consumers")[0]["consumer_tag"], "T_s");
    let classic = "queue_type=\"rabbit_classic_queue\"";
    for line in [
        "received_total{protocol=\"stomp12\"} 2".to_owned(),
        "confirmed_total{protocol=\"stomp12\"} 1".to_owned(),
        format!("delivered_total{{protocol=\"stomp12\",{classic}}} 2"),
        format!("acknowledged_total{{protocol=\"stomp12\",{classic}}} 1"),
        format!("delivered_total{{protocol=\"amqp091\",{classic}}} 0"),
    ] {
        eventually(|| {
            broker.metrics().text("metrics").1.contains(&format!("_global_messages_{line}\n")).then_some(())
        });
    }
    broker.ctl(&["close_all_connections", "for a test"]);
    assert!(peer.answer().unwrap().text().contains("for a test"));
}

#[test]
fn alarm_blocks_publishers_until_it_is_cleared_and_not_subscribers() {
    let broker = Broker::start(Options::log().stomp().standalone("the alarm is that of one process"));
    let (mut publisher, mut subscriber) = (guest(&broker), guest(&broker));
    broker.ctl(&["set_disk_free_limit", "1024GiB"]);
    publisher.send("SEND destination:q", "first");
    eventually(|| broker.ctl(&["list_connections", "state"]).contains("blocked").then_some(()));
    publisher.send("SEND destination:q", "second");
    subscriber.call("SUBSCRIBE id:s destination:q", "");
    assert_eq!((subscriber.message().text(), broker.peer().counts(1, "q")), ("first".to_owned(), (0, 1)));
    let _other = broker.peer();
    let listed = broker.ctl(&["list_stomp_connections", "-s", "protocol"]);
    assert_eq!(Vec::from_iter(listed.lines()), ["STOMP 1.2"; 2]);
    broker.ctl(&["set_disk_free_limit", "1MiB"]);
    assert_eq!(subscriber.message().text(), "second");
}

#[test]
fn audit_log_has_logins_changes_and_denials() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::log().http().stomp().standalone("it has one audit log")));
    broker.ctl(&["add_user", "ann", "pw"]);
    broker.ctl(&["set_permissions", "ann", "^ann", "^ann", "^ann"]);
    let ann = || StompPeer::log_in(broker.stomp_address(), &[("login", "ann"), ("passcode", "pw")]);
    let mut peer = ann();
    peer.call("SUBSCRIBE id:s destination:/queue/ann", "");
    peer.refused("SEND destination:/topic/t", "");
    let expected = [
        "login succeeded",
        "open_vhost succeeded",
        "declare_queue ann succeeded",
        "consume ann succeeded",
        "publish /topic/t denied",
    ];
    let found = || lines(&search(&broker, "user=ann&interface=stomp"), "action object outcome");
    assert_eq!(eventually(|| Some(found()).filter(|found| found.len() >= expected.len())), expected);
}

#[test]
fn limits_refuse_connections_and_queues_and_a_quota_pauses_a_publisher() {
    let broker = Broker::start(Options::log().stomp());
    broker.ctl(&["set_vhost_limits", r#"{"max-connections":2,"max-queues":1}"#]);
    broker.ctl(&["set_user_limits", "guest", r#"{"max-stored-bytes":1000}"#]);
    let (mut publisher, mut subscriber) = (guest(&broker), guest(&broker));
    let mut third = StompPeer::connect(broker.stomp_address());
    third.send("CONNECT login:guest passcode:guest", "");
    assert!(third.answer().unwrap().text().contains("connection limit (2) is reached"));
    publisher.call("SEND destination:q", [b'x'; 1001]);
    eventually(|| broker.ctl(&["list_connections", "state"]).contains("throttled").then_some(()));
    publisher.send("SEND destination:q", "second");
    subscriber.call("SUBSCRIBE id:s destination:q", "");
    assert_eq!(subscriber.texts(2)[1], "second");
    assert!(publisher.refused("SEND destination:other", "").1.contains("queue limit"));
    assert!(subscriber.refused("SUBSCRIBE id:t destination:/topic/t", "").1.contains("queue limit"));
}
