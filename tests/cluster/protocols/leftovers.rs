//! What clients leave behind is limited and removed through every node, and under every leader.

use posthouse_mqtt::packet::{Connect, Login, Version};
use posthouse_testkit::{Broker, MqttPeer};

use crate::cluster::{Cluster, name};
use crate::management::eventually;
use crate::misbehaviour::leftovers::{
    assert_new_names_are_refused, assert_only_idle_publishers_are_forgotten, crowd_a_stream,
    fill_with_histories, retain, small, use_known_names,
};
use crate::mqtt::client;
use crate::mqtt::qos::crashes::with_will;

fn leader_of(node: &Broker, queue: &str) -> usize {
    let listed = node.ctl(&["quorum_status", queue, "node", "state"]);
    (0..3).find(|node| listed.contains(&format!("{}\tleader", name(*node)))).expect(&listed)
}

#[test]
fn every_node_refuses_new_names_and_serves_known_ones() {
    let cluster = Cluster::start_with(small);
    use_known_names(&cluster.nodes[0]);
    fill_with_histories(&cluster.nodes[0], 3);
    for node in &cluster.nodes {
        assert_new_names_are_refused(node, "histories");
        use_known_names(node);
    }
}

#[test]
fn next_leader_of_a_stream_has_forgotten_the_same_publishers() {
    let mut cluster = Cluster::start_with(small);
    crowd_a_stream(&cluster.nodes[0], 3);
    let leader = leader_of(&cluster.nodes[0], "q");
    cluster.nodes[leader].kill();
    assert_only_idle_publishers_are_forgotten(&cluster.nodes[(leader + 1) % 3], 0);
}

#[test]
fn lost_node_leaves_no_replaced_retained_message_and_no_will_of_a_deleted_user() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].ctl(&["add_user", "leaver", "secret"]);
    cluster.nodes[0].ctl(&["set_permissions", "leaver", ".*", ".*", ".*"]);
    retain(&mut client(&cluster.nodes[0], Version::V5), "lamp", "on");
    let leader = leader_of(&cluster.nodes[0], "mqtt-retained.cluster");
    let (mut delay, mut session) = Default::default();
    let login = Login { user: Some("leaver"), password: Some(b"secret") };
    let connect = Connect { login, ..with_will("device", &mut delay, &mut session, 500) };
    let (mut device, _) = MqttPeer::open(cluster.nodes[leader].mqtt_address(), &connect);
    ["off", "", "on"].into_iter().for_each(|payload| _ = retain(&mut device, "lamp", payload));
    cluster.nodes[0].ctl(&["delete_user", "leaver"]);
    cluster.nodes[leader].kill();
    eventually(|| {
        let listed = cluster.nodes[(leader + 1) % 3].ctl(&["list_queues", "name", "messages"]);
        (listed.contains("mqtt-retained.cluster\t1\n") && listed.contains("mqtt-wills.cluster\t0\n"))
            .then_some(())
    });
}
