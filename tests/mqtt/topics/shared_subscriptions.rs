//! The queue of a shared subscription: its lifetime, its durability, and the permissions for it.

use posthouse_mqtt::packet::{Connect, Kind, Login, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;
use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, client, expect, unique};

fn persistent(broker: &Broker, id: &str) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &connect(id, Version::V311, false)).0
}

fn join(mut peer: MqttPeer, filter: &str) -> MqttPeer {
    assert_eq!(peer.subscribe(filter, Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    peer
}

/// Joins a group with a session that expires after a second, and disconnects.
fn join_briefly(broker: &Broker, id: &str, filter: &str) {
    let connect = format!("> 10[{{version}} 00 0000 [11 00000001] '{id}'] < 20[0000 {{server}}]");
    Talk::open_as(broker, Version::V5, &connect)
        .go(&format!("> 82[0001 {{}} '{filter}' 01] < 90[0001 {{}} 01] > e0[] ~"));
}

fn publish(broker: &Broker, topic: &str, payload: &str) {
    let mut peer = client(broker, Version::V5);
    peer.publish(topic, payload.as_bytes(), Qos::AtLeastOnce, 1);
    assert_eq!(peer.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
}

fn has_queue(broker: &Broker, name: &str) -> bool {
    broker.ctl(&["list_queues", "name"]).contains(name)
}

/// Checks for a deletion that no client has an answer for. In a cluster it takes a moment.
#[track_caller]
fn expect_deletion(broker: &Broker, name: &str) {
    if broker.is_balanced() {
        eventually(|| (!has_queue(broker, name)).then_some(()));
    }
    assert!(!has_queue(broker, name));
}

#[test]
fn group_of_a_clean_client_persists_messages_for_a_later_persistent_member() {
    let mut broker = Broker::start(Options::log());
    let first = join(client(&broker, Version::V5), "$share/w/jobs");
    join(persistent(&broker, "second"), "$share/w/jobs").disconnect();
    first.disconnect();
    publish(&broker, "jobs", "stored");
    let _ends_with_the_crash = join(client(&broker, Version::V5), "$share/clean/jobs");
    broker.kill();
    broker.start_again();
    expect_deletion(&broker, "$share/clean/jobs");
    assert_eq!(persistent(&broker, "second").message().payload, b"stored");
}

#[test]
fn group_outlives_the_session_of_its_first_member() {
    let broker = Broker::start(Options::memory());
    // Expiry of unused queues spares a group with members.
    broker.ctl(&["set_operator_policy", "brief", "share/w", r#"{"expires": 100}"#]);
    join_briefly(&broker, "first", "$share/w/jobs");
    join(persistent(&broker, "second"), "$share/w/jobs").disconnect();
    join_briefly(&broker, "only", "$share/other/jobs");
    eventually(|| (!has_queue(&broker, "$share/other/jobs") && !has_queue(&broker, "first")).then_some(()));
    publish(&broker, "jobs", "stored");
    assert_eq!(persistent(&broker, "second").message().payload, b"stored");
}

#[test]
fn group_is_deleted_with_its_last_subscription() {
    let (broker, id) = (Broker::start(Options::memory()), unique("member"));
    let filter = format!("$share/{}/a.b/+/#", unique("group"));
    let mut talk = Talk::open(&broker, Version::V311);
    let come_and_go = format!("> 82[0001 '{filter}' 01] < 90[0001 01] > a2[0002 '{filter}'] < b0[0002]");
    join(persistent(&broker, &id), &filter).disconnect();
    talk.go(&come_and_go);
    assert!(has_queue(&broker, &filter), "an absent member is left");
    broker.ctl(&["delete_mqtt_sessions", "--client", &id]);
    assert!(!has_queue(&broker, &filter), "the last session is deleted");
    talk.go(&come_and_go);
    assert!(!has_queue(&broker, &filter), "the last member unsubscribes");
    join(client(&broker, Version::V5), &filter).disconnect();
    expect_deletion(&broker, &filter);
}

#[test]
fn topic_permissions_apply_to_the_filter_without_its_group() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__DISCONNECT_ON_UNAUTHORIZED", "false"));
    broker.ctl(&["add_user", "ann", "secret"]);
    broker.ctl(&["set_permissions", "ann", ".*", ".*", ".*"]);
    broker.ctl(&["set_topic_permissions", "ann", "amq.topic", "^$", "^f\\.ann\\."]);
    let login = Login { user: Some("ann"), password: Some(b"secret") };
    let ann = Connect { login, ..connect("ann", Version::V311, false) };
    let mut peer = join(MqttPeer::open(broker.mqtt_address(), &ann).0, "$share/g.1/f/ann/x/#");
    assert!(peer.subscribe("$share/f.ann.g/f/bob/#", Qos::AtLeastOnce).is_error());
    peer.disconnect();
    publish(&broker, "f/ann/x/1", "granted");
    let (mut peer, is_present) = MqttPeer::open(broker.mqtt_address(), &ann);
    assert!(is_present);
    assert_eq!(peer.message().payload, b"granted");
}

#[test]
fn leading_wildcard_of_a_group_matches_no_dollar_topic() {
    let (broker, t) = (broker(), unique("t"));
    let mut peer = client(&broker, Version::V5);
    peer.subscribe(&format!("$share/g/+/{t}"), Qos::AtMostOnce);
    peer.publish(&format!("$x/{t}"), b"hidden", Qos::AtMostOnce, 0);
    peer.publish(&format!("x/{t}"), b"plain", Qos::AtMostOnce, 0);
    expect(&mut peer, &format!("x/{t}"), "plain");
    peer.subscribe(&format!("$share/g/$y/{t}/#"), Qos::AtMostOnce);
    peer.publish(&format!("$y/{t}/a"), b"named", Qos::AtMostOnce, 0);
    expect(&mut peer, &format!("$y/{t}/a"), "named");
}
