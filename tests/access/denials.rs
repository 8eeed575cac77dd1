//! Refusals that need other users than those of the table, or a change of permissions.

use posthouse_amqp10::composites::Binary;
use posthouse_amqp10::composites::performatives::Attach;
use posthouse_amqp10::composites::states::{Control, Declare, Discharge, State, Transactional};
use posthouse_amqp10::composites::termini::{Coordinator, Terminus};
use posthouse_mqtt::packet::{PublishHead, Qos, Version};
use posthouse_testkit::amqp10::message;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::stream::Code;
use posthouse_testkit::{Broker, Options, Queue};
use serde_json::json;

use super::User;
use super::identity::device_with;
use crate::amqp10::jms::control;
use crate::audit::{Audit, lines, search};
use crate::management::eventually;

fn denials(broker: &Broker) -> Vec<String> {
    lines(&search(broker, "outcome=denied"), "interface action object")
}

#[test]
fn first_member_of_a_shared_subscription_must_be_allowed_to_read_its_queue() {
    let broker = Broker::start(Options::memory().http());
    let ann = User::add(&broker, "ann", "", ".*");
    broker.ctl(&["set_permissions", "ann", ".*", ".*", "^(?!.*closed)"]);
    assert_eq!(["$share/open/t", "$share/closed/t"].map(|filter| ann.subscribes(filter)), [true, false]);
}

#[test]
fn shovel_is_checked_for_all_names_and_keys_that_it_may_use() {
    let broker = Broker::start(Options::memory().http());
    let ann = User::add(&broker, "ann", "policymaker", "^(?!secret)").limit_topics("amq.topic", "^ann");
    let with = |header: &str| json!({"headers": {header: ["jms.durable..s"]}});
    for (mut value, is_allowed) in [
        (json!({"src-queue": "sec\nret", "dest-queue": "b"}), false),
        (json!({"src-queue": "jms.\ndurable..s", "dest-queue": "b"}), false),
        (json!({"src-exchange": "amq.\ntopic", "src-exchange-key": "bob", "dest-queue": "b"}), false),
        (json!({"src-queue": "a", "dest-queue": "sec\nret"}), false),
        (json!({"src-queue": "a", "dest-exchange": "amq.\ntopic", "dest-exchange-key": "bob"}), false),
        (json!({"src-queue": "a", "dest-exchange": "\n"}), false),
        (json!({"src-queue": "a", "dest-exchange": "amq.\ntopic", "dest-exchange-key": "ann"}), false),
        (json!({"src-queue": "a", "dest-exchange": "amq.topic", "dest-exchange-key": "ann"}), false),
        (json!({"src-queue": "a", "dest-exchange": "", "dest-exchange-key": "b"}), false),
        (json!({"src-queue": "a", "dest-queue": "b", "dest-publish-properties": with("CC")}), false),
        (json!({"src-queue": "a", "dest-queue": "b", "dest-publish-properties": with("BCC")}), false),
        (json!({"src-queue": "a", "dest-queue": "b", "dest-publish-properties": with("other")}), true),
        (json!({"src-queue": "a", "dest-exchange": "amq.\ndirect", "dest-exchange-key": "bob"}), true),
    ] {
        (value["src-uri"], value["dest-uri"]) = (json!("amqp://"), json!("amqp://"));
        assert_eq!(
            ann.http("PUT", "parameters/shovel/%2F/s", &json!({"value": value})),
            is_allowed,
            "{value}"
        );
    }
}

#[test]
fn refused_commit_of_amqp10_is_recorded() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http()));
    let mut peer = User::add(&broker, "ann", "", ".*").amqp10_peer();
    let (out, target) = (peer.sender("q").unwrap(), Some(Terminus::Coordinator(Coordinator::default())));
    let (coordinator, _) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
    let id = peer.request(coordinator, &control(&Control::Declare(Declare::default())), None, |state| {
        let State::Declared(declared) = state else { panic!("{state:?}") };
        declared.txn_id.0.to_vec()
    });
    let within = State::Transactional(Transactional { txn_id: Binary(&id), outcome: None });
    assert_eq!(peer.outcome(out, &message("m"), Some(within)), "accepted");
    broker.ctl(&["set_permissions", "ann", ".*", "^$", ".*"]);
    let discharge = control(&Control::Discharge(Discharge { txn_id: Binary(&id), fail: false }));
    assert_eq!(peer.outcome(coordinator, &discharge, None), "amqp:transaction:rollback");
    assert_eq!(denials(&broker), ["amqp publish"]);
}

#[test]
fn subscription_that_a_resumed_session_loses_is_recorded() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http()));
    User::add(&broker, "ann", "", ".*");
    broker.peer().declare(1, &Queue::durable("work"));
    let open = || device_with(&broker, ("ann", "ann"), connect("device", Version::V311, false)).unwrap();
    let mut device = open();
    assert!(!device.subscribe("$queue/work", Qos::AtLeastOnce).is_error());
    device.disconnect();
    broker.ctl(&["set_permissions", "ann", ".*", ".*", "^(?!work)"]);
    open().subscribe("other", Qos::AtLeastOnce);
    assert_eq!(denials(&broker), ["mqtt subscribe $queue/work"]);
}

#[test]
fn stream_with_a_reserved_name_is_recorded() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http().streams()));
    let mut peer = User::add(&broker, "ann", "", ".*").stream_peer();
    assert_eq!(peer.create("amq.mine"), Code::PreconditionFailed as u16);
    assert_eq!(denials(&broker), ["stream declare_queue amq.mine"]);
}

#[test]
fn check_records_its_refusal_once_and_a_probe_none() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http().standalone("it names a local queue")));
    User::add(&broker, "ann", "", "^(?!.*(probeqos1|qos2))");
    let open = |id| device_with(&broker, ("ann", "ann"), connect(id, Version::V311, false)).unwrap();
    // It is accepted, without a stored session.
    open("probe").disconnect();
    assert_eq!(denials(&broker), [""; 0]);
    // MQTT itself notes nothing if its queue of marks is refused.
    let mut device = open("device");
    let head = PublishHead { topic: "t", qos: Qos::ExactlyOnce, id: 1, retain: false, dup: false };
    device.publish_with(head, b"m", |_| {});
    let recorded = eventually(|| Some(denials(&broker)).filter(|all| !all.is_empty()));
    assert_eq!(recorded, ["mqtt declare_queue mqtt-subscription-deviceqos2"]);
}

#[test]
fn refused_publish_with_qos_2_is_recorded_once() {
    let audit = Audit::new();
    let broker = Broker::start(audit.of(0, Options::memory().http()));
    User::add(&broker, "ann", "", "^mqtt-");
    let mut device = device_with(&broker, ("ann", "ann"), connect("device", Version::V311, true)).unwrap();
    let head = PublishHead { topic: "t", qos: Qos::ExactlyOnce, id: 1, retain: false, dup: false };
    device.publish_with(head, b"m", |_| {});
    let recorded = eventually(|| Some(denials(&broker)).filter(|all| !all.is_empty()));
    assert_eq!(recorded, ["mqtt publish t"]);
}
