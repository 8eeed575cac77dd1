//! Nodes that wait for their cluster or join it through a proxy, and what they then say about it.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use posthouse_testkit::http::HttpClient;
use posthouse_testkit::{Broker, FieldValue, Options, TIMEOUT, free_address, program};

use super::first_member::{await_line, spawn};
use crate::cluster::{Cluster, name};
use crate::management::eventually;

/// Waits until the status of a node has a text.
pub(in crate::cluster) fn await_status(data_dir: &Path, text: &str) {
    eventually(|| {
        let output = program().args(["ctl", "status", "--data-dir"]).arg(data_dir).output().unwrap();
        String::from_utf8(output.stdout).unwrap().contains(text).then_some(())
    });
}

#[test]
fn definitions_need_a_majority_and_a_node_without_one_says_what_it_waits_for() {
    const CHECK: &str = "check_if_node_is_quorum_critical";
    let mut cluster = Cluster::start();
    let critical = |node: &Broker| node.http().ask("GET", "health/checks/node-is-quorum-critical");
    eventually(|| (critical(&cluster.nodes[0]).0 == 200).then_some(()));
    cluster.nodes[2].kill();
    assert!(
        cluster.nodes[0]
            .ctl_refused(&[CHECK])
            .contains("no majority for the definitions (no answer from rabbit-3@test")
    );
    let (status, answer) = critical(&cluster.nodes[1]);
    assert_eq!((status, answer["queues"][0]["name"].as_str()), (503, Some("rabbitmq_metadata")));

    cluster.nodes[..2].iter_mut().for_each(Broker::kill);
    let node = &cluster.nodes[0];
    let mut process = spawn(node.data_dir(), &cluster.options[0]);
    let majority = "a majority of the cluster's nodes; not connected: rabbit-2@test, rabbit-3@test";
    await_status(node.data_dir(), &format!("waiting_for: {majority}"));
    node.ctl(&["ping"]);
    node.ctl(&["-n", "rabbit-1@test", "ping"]);
    for command in [
        &["list_queues"][..],
        &["-n", "rabbit-2@test", "stop"],
        &["--timeout", "1", "await_online_nodes", "1"],
    ] {
        assert_eq!(
            node.ctl_refused(command),
            format!("node rabbit-1@test is starting, and waits for {majority}")
        );
    }
    node.ctl(&["stop"]);
    assert!(process.wait(TIMEOUT).success());

    let empty = tempfile::tempdir().unwrap();
    let _new = spawn(&empty.path().join("new"), &cluster.options[0]);
    await_status(&empty.path().join("new"), "waiting_for: the cluster: 2 of 3 nodes missing");
}

/// Relays connections to an address, and returns its own port.
fn relay_to(target: String) -> u16 {
    let listener = TcpListener::bind(free_address()).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect(&target) else { continue };
            for (mut from, mut to) in
                [(outer.try_clone().unwrap(), inner.try_clone().unwrap()), (inner, outer)]
            {
                thread::spawn(move || {
                    let _ = to.set_nodelay(true).and_then(|()| std::io::copy(&mut from, &mut to));
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
    port
}

/// Returns the options of a fourth node that knows only the second, and the port of the only way to it: its
/// connections come from 127.0.0.1, where it does not listen.
fn behind_proxy(cluster: &Cluster) -> (Options, u16) {
    let mut options = cluster.options_of(&name(3), 1);
    let (_, address) = options.listeners.iter_mut().find(|(flag, _)| *flag == "--cluster").unwrap();
    *address = address.replace("127.0.0.1", "127.0.0.2");
    let port = relay_to(address.clone());
    (options.flag("--cluster-advertise", format!("localhost:{port}")), port)
}

#[track_caller]
fn expect_identity(node: &Broker, name: &str, id: &str) {
    let overview = node.http().get("overview");
    assert_eq!((overview["cluster_name"].as_str(), overview["cluster_id"].as_str()), (Some(name), Some(id)));
    assert_eq!(node.socket().start().0.get("cluster_name"), Some(&FieldValue::string(name)));
    assert!(node.ctl(&["status"]).contains(&format!("cluster_name: {name}\ncluster_id: {id}\n")));
    let labels =
        format!(r#"rabbitmq_cluster="{name}",rabbitmq_cluster_permanent_id="rabbitmq-cluster-id-{id}""#);
    assert!(HttpClient::stranger(node.metrics_address()).text("metrics").1.contains(&labels));
}

#[test]
fn node_joins_at_its_advertised_address_and_shares_the_identity_of_its_cluster() {
    let mut cluster = Cluster::start();
    let id = cluster.nodes[0].http().get("overview")["cluster_id"].as_str().unwrap().to_owned();
    cluster.nodes.push(Broker::start(behind_proxy(&cluster).0));
    cluster.nodes[3].ctl(&["join_cluster", &name(1)]);
    cluster.nodes.iter().for_each(|node| expect_identity(node, &name(0), &id));

    // The cluster keeps the name of its first node, and a node may return at another address.
    cluster.nodes[0].kill();
    cluster.all_print(&[1, 2, 3], &["cluster_status"], "rabbit-1@test\tfalse");
    cluster.nodes[3].ctl(&["forget_cluster_node", &name(0)]);
    cluster.nodes[3].stop();
    let (moved, port) = behind_proxy(&cluster);
    cluster.nodes[3].start_again_with(moved);
    await_line(cluster.nodes[2].process(), &format!("127.0.0.1:{port}"));
    cluster.all_print(&[1, 2, 3], &["await_online_nodes", "3"], "");
    expect_identity(&cluster.nodes[3], &name(0), &id);
    cluster.nodes[1].ctl(&["set_cluster_name", "north"]);
    cluster.all_print(&[3], &["status"], "north");
    expect_identity(&cluster.nodes[3], "north", &id);
}
