//! MQTT clients and their operators get the results of a single broker, whichever nodes they reach.

use std::collections::BTreeSet;

use posthouse_mqtt::packet::{Connect, Kind, Packet, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options, Queue};

use crate::cluster::Cluster;
use crate::management::eventually;
use crate::mqtt::qos::crashes::with_will;
use crate::mqtt::{client, expect};

#[test]
fn mqtt_is_the_same_through_every_node() {
    let mut cluster = Cluster::start_with(|options: Options| {
        options.http().set("POSTHOUSE__MQTT__MAX_RETAINED_MESSAGES", 5)
    });
    cluster.nodes.iter().for_each(|node| drop(node.ctl(&["await_online_nodes", "3"])));
    persistent(&cluster.nodes[1], "sleeper").0.disconnect();
    operators_reach_a_non_persistent_session(&cluster.nodes);
    refused_message_enters_no_queue(&cluster.nodes);
    retained_messages_have_one_limit(&cluster.nodes);
    group_ends_with_its_last_member(&cluster.nodes);
    node_local_session_follows_its_client(&cluster.nodes);
    session_misses_nothing_while_it_follows_its_client(&cluster.nodes);
    absent_session_keeps_its_age_under_every_leader(&cluster.nodes);
    wills_follow_their_clients(&mut cluster.nodes);
}

#[test]
fn subscribers_of_another_node_keep_no_message_from_the_alternate_exchange() {
    let cluster = Cluster::start();
    let (node, policy) = (&cluster.nodes[0], r#"{"alternate-exchange":"amq.fanout"}"#);
    node.ctl(&["set_policy", "rest", "^amq.topic$", policy, "--apply-to", "exchanges"]);
    let mut peer = node.peer();
    for (queue, exchange) in [("rest", "amq.fanout"), ("bound", "amq.topic")] {
        peer.declare(1, &Queue::durable(queue));
        peer.bind(1, queue, exchange, queue);
    }
    let mut lamp = client(&cluster.nodes[1], Version::V5);
    lamp.subscribe("light", Qos::AtMostOnce);
    ["bound", "unwanted"].into_iter().for_each(|topic| publish(node, topic, topic));
    assert_eq!(peer.drain(1, "rest"), ["unwanted"]);
}

fn persistent(node: &Broker, id: &str) -> (MqttPeer, bool) {
    MqttPeer::open(node.mqtt_address(), &connect(id, Version::V311, false))
}

#[track_caller]
fn publish(node: &Broker, topic: &str, payload: &str) {
    let mut peer = client(node, Version::V5);
    peer.publish(topic, payload.as_bytes(), Qos::AtLeastOnce, 1);
    assert_eq!(peer.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
}

fn operators_reach_a_non_persistent_session(nodes: &[Broker]) {
    let (mut lamp, _) = MqttPeer::open(nodes[0].mqtt_address(), &connect("lamp", Version::V5, true));
    lamp.subscribe("light", Qos::AtMostOnce);
    let (queue, other) = ("mqtt-subscription-lampqos0", &nodes[1]);
    let mut tail = other.http().stream(&format!("queues/%2F/{queue}/tail"));
    other.ctl(&["pause_queue", queue]);
    publish(&nodes[2], "light", "purged");
    assert_eq!(tail.data()["payload"], "purged");
    other.ctl(&["purge_queue", queue]);
    other.ctl(&["resume_queue", queue]);
    publish(&nodes[2], "light", "kept");
    expect(&mut lamp, "light", "kept");
    // The queue is exclusive.
    for path in [format!("queues/%2F/{queue}/contents"), format!("queues/%2F/{queue}")] {
        assert_eq!(other.http().ask("DELETE", &path), nodes[0].http().ask("DELETE", &path));
    }
    assert!(other.ctl_refused(&["delete_queue", queue, "--if-unused"]).contains("in use"));
    other.ctl(&["delete_queue", queue]);
    lamp.packet(|packet| assert!(matches!(packet, Packet::Disconnect(_)), "{packet:?}"));
    while tail.next_event().is_some() {}
}

fn refused_message_enters_no_queue(nodes: &[Broker]) {
    nodes[0].ctl(&["set_policy", "two", "^full$", r#"{"max-length": 2, "overflow": "reject-publish"}"#]);
    for (node, queue) in nodes.iter().zip(["full", "all"]) {
        let mut peer = node.peer();
        peer.declare(1, &Queue::durable(queue));
        peer.bind(1, queue, "amq.topic", "once");
    }
    let mut writer = client(&nodes[2], Version::V5);
    (1..=3).for_each(|id: u16| writer.publish("once", id.to_string().as_bytes(), Qos::ExactlyOnce, id));
    assert_eq!([1, 2, 3].map(|id| writer.acknowledged(Kind::PubRec, id).is_error()), [false, false, true]);
    assert_eq!(nodes[1].peer().drain(1, "all"), ["1", "2"]);
}

fn retained_messages_have_one_limit(nodes: &[Broker]) {
    let accepted_by = |node: usize| {
        let mut peer = client(&nodes[node], Version::V5);
        for id in 1..=3 {
            let topic = format!("state/{node}/{id}");
            let head = PublishHead { topic: &topic, qos: Qos::AtLeastOnce, id, retain: true, dup: false };
            peer.publish_with(head, b"on", |_| {});
        }
        (1..=3).filter(|id| peer.acknowledged(Kind::PubAck, *id) == Reason::SUCCESS).count()
    };
    assert_eq!([0, 1, 2].map(accepted_by), [3, 2, 0]);
}

fn group_ends_with_its_last_member(nodes: &[Broker]) {
    let filter = "$share/workers/jobs";
    let mut present = client(&nodes[0], Version::V5);
    present.subscribe(filter, Qos::AtMostOnce);
    // With it, the queue would not expire before the test ends.
    let (mut absent, _) = persistent(&nodes[1], "worker");
    absent.subscribe(filter, Qos::AtLeastOnce);
    absent.disconnect();
    MqttPeer::open(nodes[2].mqtt_address(), &connect("worker", Version::V5, true)).0.disconnect();
    publish(&nodes[1], "jobs", "shared");
    expect(&mut present, "jobs", "shared");
    present.disconnect();
    eventually(|| (!nodes[2].ctl(&["list_queues", "name"]).contains(filter)).then_some(()));
}

fn node_local_session_follows_its_client(nodes: &[Broker]) {
    let (mut peer, queue) = (nodes[0].peer(), "mqtt-subscription-doorqos1");
    peer.declare(1, &Queue::durable(queue));
    peer.bind(1, queue, "amq.topic", "door");
    // Its node asks for the messages of the others within a second.
    eventually(|| {
        publish(&nodes[2], "door", "probe");
        peer.get(1, queue, true)
    });
    publish(&nodes[2], "door", "before");
    let (mut door, is_present) = persistent(&nodes[1], "door");
    assert!(is_present);
    assert_eq!(door.message().payload, b"before");
    publish(&nodes[2], "door", "after");
    assert_eq!(door.message().payload, b"after");
}

fn session_misses_nothing_while_it_follows_its_client(nodes: &[Broker]) {
    let (mut peer, queue) = (nodes[0].peer(), "mqtt-subscription-gateqos1");
    peer.declare(1, &Queue::durable(queue));
    peer.bind(1, queue, "amq.topic", "gate");
    let mut writer = client(&nodes[2], Version::V5);
    let ids = 1..=500;
    // They are still on their way when the client connects.
    ids.clone().for_each(|id: u16| writer.publish("gate", id.to_string().as_bytes(), Qos::AtLeastOnce, id));
    let (mut gate, is_present) = persistent(&nodes[1], "gate");
    assert!(is_present);
    ids.clone().for_each(|id| assert_eq!(writer.acknowledged(Kind::PubAck, id), Reason::SUCCESS));
    let mut missing: BTreeSet<_> = ids.map(|id| id.to_string().into_bytes()).collect();
    while !missing.is_empty() {
        let message = gate.message();
        gate.acknowledge(Kind::PubAck, message.id);
        missing.remove(&message.payload);
    }
}

fn absent_session_keeps_its_age_under_every_leader(nodes: &[Broker]) {
    let ages = || {
        let row = nodes[0].http().get("mqtt/sessions/%2F/sleeper");
        row["absent_seconds"].as_u64().zip(row["expires_in_seconds"].as_u64())
    };
    let (absent_s, left_s) = eventually(|| ages().filter(|(absent_s, _)| *absent_s >= 4));
    for node in 0..2 {
        nodes[0].ctl(&[
            "transfer_leadership",
            "mqtt-subscription-sleeperqos1.cluster",
            &crate::cluster::name(node),
        ]);
        // A leader that began anew would add the time so far to the session's life.
        let (later_s, _) = eventually(|| ages().filter(|ages| ages.0 + ages.1 <= absent_s + left_s + 1));
        assert!(later_s >= absent_s);
    }
}

fn wills_follow_their_clients(nodes: &mut [Broker]) {
    let open = |node: &Broker, id: &str, delay_s| {
        let (mut delay, mut session) = (Vec::new(), Vec::new());
        let connect = Connect { clean: false, ..with_will(id, &mut delay, &mut session, delay_s) };
        MqttPeer::open(node.mqtt_address(), &connect).0
    };
    let mut watcher = client(&nodes[2], Version::V5);
    watcher.subscribe("gone", Qos::AtMostOnce);
    let _lost = open(&nodes[0], "crashed", 0);
    nodes[0].kill();
    nodes[0].start_again();
    let _back = open(&nodes[1], "crashed", 0);
    expect(&mut watcher, "gone", "crashed");
    let _moved = [0, 1].map(|node| open(&nodes[node], "in time", 500));
    // A stop publishes the wills that are left.
    nodes[0].stop();
    publish(&nodes[1], "gone", "nothing more");
    expect(&mut watcher, "gone", "nothing more");
}
