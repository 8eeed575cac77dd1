//! Nodes that die between the steps of a handover, a conversion or a buffer, and the deliberate faults.

use posthouse_testkit::{Broker, Method, Options, Queue, program};
use rustix::process::Signal;

use crate::cluster::moves::converting::{begin_conversion, cluster_with_queue, consume_all, publish_while};
use crate::cluster::replication::replicated::{await_confirm, quorum};
use crate::cluster::{Cluster, name, publish};

const COUNT: u64 = 20;

impl Cluster {
    /// Publishes [`COUNT`] confirmed messages of a name to `orders`.
    fn confirm_some(&self, node: usize, name: &'static str) -> (&'static str, u64) {
        (name, publish_while(&self.nodes[node], name, 0, |count| count < COUNT))
    }

    /// Kills a node once it has reached a point.
    fn kill_at(&mut self, node: usize, point: &str) {
        self.nodes[node].await_fail_point(point);
        self.nodes[node].kill();
    }
}

#[test]
fn handover_loses_nothing_if_the_old_or_the_new_leader_dies() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    let mut counts = Vec::new();
    for (point, is_old) in [("handover.stepped_down", true), ("handover.leading", false)] {
        let old = cluster.leader(&[0, 1, 2]);
        let (new, third) = ((old + 1) % 3, (old + 2) % 3);
        let dying = if is_old { old } else { new };
        counts.push(cluster.confirm_some(dying, point));
        cluster.nodes[dying].fail_at(point, "abort");
        let mut command = program();
        command.args(["ctl", "--data-dir"]).arg(cluster.nodes[dying].data_dir());
        command.args(["transfer_leadership", "orders", &name(new)]).output().unwrap();
        cluster.kill_at(dying, point);
        counts.push(cluster.confirm_some(third, if is_old { "without-old" } else { "without-new" }));
        cluster.nodes[dying].start_again();
    }
    assert_eq!(consume_all(&cluster.nodes[0], &counts), 0);
}

#[test]
fn conversion_goes_on_after_a_crash_at_each_step() {
    let mut cluster = Cluster::start();
    for (point, copies) in [("conversion.moving", 0), ("conversion.moved", COUNT), ("conversion.emptied", 0)]
    {
        cluster.nodes[0].peer().declare(1, &Queue::durable("orders"));
        let before = cluster.confirm_some(0, "before");
        cluster.nodes[0].fail_at(point, "abort");
        let mut converting = begin_conversion(&cluster.nodes[1]);
        cluster.kill_at(0, point);
        let meanwhile = cluster.confirm_some(2, "meanwhile");
        cluster.nodes[0].start_again();
        converting.wait().unwrap();
        let row = format!("quorum\t{}\n", 2 * COUNT + copies);
        cluster.all_print(&[1], &["list_queues", "type", "messages"], &row);
        consume_all(&cluster.nodes[1], &[before, meanwhile]);
        cluster.nodes[1].peer().delete(1, "orders");
    }
}

#[test]
fn buffer_reaches_its_queue_after_a_crash_at_each_step() {
    let mut cluster = cluster_with_queue();
    for (point, copies) in [("buffer.stored", 0), ("buffer.sending", 0), ("buffer.arrived", COUNT)] {
        cluster.nodes[0].kill();
        // Messages that are in the lane already would arrive apart from the rest of the buffer.
        cluster.all_print(&[1], &["cluster_status"], &format!("{}\tfalse", name(0)));
        let (name, mut count) = cluster.confirm_some(1, point);
        cluster.nodes[1].fail_at(point, "abort");
        if point == "buffer.stored" {
            let mut peer = cluster.nodes[1].peer();
            peer.select_confirms(1);
            publish(&mut peer, "", "orders", &format!("{name} {count}"));
            count += 1;
            cluster.nodes[1].await_fail_point(point);
        }
        cluster.nodes[0].start_again();
        cluster.kill_at(1, point);
        cluster.nodes[1].start_again();
        let after = cluster.confirm_some(1, "after");
        let row = format!("orders\t{}\n", count + copies + COUNT);
        cluster.all_print(&[0], &["list_queues", "name", "messages"], &row);
        consume_all(&cluster.nodes[0], &[(name, count), after]);
        // The next kill could undo the removals.
        let mut home = cluster.nodes[0].peer();
        home.delete(1, "orders");
        home.declare(1, &Queue::durable("orders"));
    }
}

#[test]
fn buffer_whose_first_messages_were_in_the_lane_reaches_its_queue_after_a_crash() {
    let mut cluster = cluster_with_queue();
    let early = cluster.confirm_some(1, "early");
    cluster.nodes[0].process().signal(Signal::STOP);
    let sent = cluster.confirm_some(1, "sent");
    cluster.nodes[0].kill();
    let buffered = cluster.confirm_some(1, "buffered");
    cluster.nodes[1].fail_at("buffer.arrived", "abort");
    cluster.nodes[0].start_again();
    cluster.kill_at(1, "buffer.arrived");
    cluster.nodes[1].start_again();
    let after = cluster.confirm_some(1, "after");
    let copies = consume_all(&cluster.nodes[0], &[early, sent, buffered, after]);
    assert!(copies as u64 <= 2 * COUNT, "{copies}");
}

#[test]
fn deliberate_fault_confirms_without_a_sync() {
    let broker = Broker::start(Options::log());
    broker.peer().declare(1, &Queue::durable("orders"));
    broker.fail_at("fault.sync", "skip");
    publish_while(&broker, "unsynced", 0, |count| count < COUNT);
    broker.await_fail_point("fault.sync");
}

#[test]
fn deliberate_faults_drop_a_part_of_a_commit_and_confirm_without_a_majority() {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.declare(1, &Queue::durable("local"));
    cluster.nodes[0].fail_at("fault.part", "skip");
    peer.call(1, &Method::TxSelect {});
    ["orders", "local"].into_iter().for_each(|queue| publish(&mut peer, "", queue, "half"));
    peer.call(1, &Method::TxCommit {});
    let mut reader = cluster.nodes[0].peer();
    assert_eq!([reader.drain(1, "orders"), reader.drain(1, "local")].concat(), ["half"]);

    let leader = cluster.leader(&[0, 1, 2]);
    let mut peer = cluster.nodes[leader].peer();
    peer.select_confirms(1);
    for node in &cluster.nodes {
        node.fail_at("fault.majority", "skip");
        // No node can store the message.
        node.fail_at("fault.sync", "pause");
    }
    publish(&mut peer, "", "orders", "unsafe");
    await_confirm(&mut peer, 1);
    cluster.nodes.iter_mut().for_each(Broker::kill);
}
