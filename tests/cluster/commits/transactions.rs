//! Commits that span replication groups and nodes.

use posthouse_model::field::FieldValue;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Method, Peer, Publish, Queue, table, text};
use rustix::process::Signal;

use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, name};
use crate::durability::transactions::{QUEUES, Relay, commit, kills, publish, transactional};
use crate::management::eventually;
use crate::misbehaviour::memory::{await_held, held_mib};
use crate::misbehaviour::peaks::{assert_peak, commit_together, limited, without_free_cache};

const REFUSAL: &str = "PRECONDITION_FAILED - partial tx completion";

impl Cluster {
    /// Declares each queue of the relay on its own node.
    pub(in crate::cluster) fn with_relay(queue: impl Fn(usize, &'static str) -> Queue<'static>) -> Self {
        Self::start().declare_relay(queue)
    }

    fn declare_relay(self, queue: impl Fn(usize, &'static str) -> Queue<'static>) -> Self {
        (0..3).for_each(|node| _ = self.nodes[node].peer().declare(1, &queue(node, QUEUES[node])));
        self
    }

    fn relay(mut self, rounds: usize, fault: impl Fn(&mut Self, usize)) {
        let addresses = |cluster: &Self| cluster.nodes.iter().map(|node| node.address()).collect::<Vec<_>>();
        Relay::run(&addresses(&self), 0, |relay| {
            for node in (0..3).cycle().take(rounds) {
                fault(&mut self, node);
                relay.go_on(&addresses(&self));
            }
        });
    }

    fn kill_and_start(&mut self, node: usize) {
        self.nodes[node].kill();
        self.nodes[node].start_again();
    }

    /// Waits until the queues have these ready and unacknowledged messages.
    #[track_caller]
    pub(in crate::cluster) fn has(&self, lines: &[&str]) {
        let columns = ["list_queues", "name", "messages_ready", "messages_unacknowledged"];
        lines.iter().for_each(|line| self.all_print(&[0], &columns, line));
    }
}

#[test]
fn commits_across_groups_stay_whole_when_nodes_are_killed() {
    Cluster::with_relay(|_, name| quorum(name)).relay(kills(3), Cluster::kill_and_start);
}

#[test]
fn commits_across_classic_queues_stay_whole_when_nodes_are_killed() {
    Cluster::with_relay(|_, name| Queue::durable(name)).relay(kills(3), Cluster::kill_and_start);
}

#[test]
fn commits_stay_whole_when_a_node_hangs_and_returns() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 1 { Queue::durable(name) } else { quorum(name) });
    cluster.relay(kills(2), |cluster, node| {
        cluster.nodes[node].process().signal(Signal::STOP);
        let other = cluster.nodes[(node + 1) % 3].http();
        let is_given_up = |row: &serde_json::Value| row["name"] == name(node) && row["running"] == false;
        eventually(|| other.get("nodes").as_array().unwrap().iter().any(is_given_up).then_some(()));
        cluster.nodes[node].process().signal(Signal::CONT);
    });
}

/// Takes the job from `ping`, and prepares a commit that replaces it by a result.
fn work(peer: &mut Peer, result: &str) {
    let tag = eventually(|| peer.get(1, "ping", false)).tag;
    peer.ack(1, tag);
    publish(peer, "results", result);
}

#[test]
fn job_that_was_delivered_twice_or_converted_is_committed_once() {
    let mut cluster = Cluster::with_relay(|_, name| Queue::durable(name));
    cluster.nodes[0].peer().declare(1, &Queue::durable("results"));
    let [mut near, mut far] = [0, 2].map(|node| transactional(cluster.nodes[node].address()));
    publish(&mut near, "ping", "job");
    commit(&mut near);
    work(&mut far, "first");
    cluster.nodes[2].process().signal(Signal::STOP);
    work(&mut near, "second");
    cluster.nodes[2].process().signal(Signal::CONT);
    cluster.all_print(&[2], &["list_queues", "name", "messages_unacknowledged"], "ping\t1");
    let first = matches!(far.call(1, &Method::TxCommit {}).get(), Method::TxCommitOk {});
    let second = matches!(near.call(1, &Method::TxCommit {}).get(), Method::TxCommitOk {});
    assert_ne!(first, second);
    assert_eq!(cluster.nodes[1].peer().drain(1, "results"), [if first { "first" } else { "second" }]);
    cluster.has(&["ping\t0\t0"]);

    let mut peers = [0, 2].map(|node| transactional(cluster.nodes[node].address()));
    for peer in &mut peers {
        publish(peer, "ping", "job");
        commit(peer);
        work(peer, "never");
    }
    cluster.nodes[0].ctl(&["convert_queue", "ping", "--to", "quorum"]);
    peers.iter_mut().for_each(|peer| peer.refused(1, &Method::TxCommit {}, 406, REFUSAL));
    cluster.has(&["ping\t2\t0", "results\t0\t0"]);
}

#[test]
fn full_queue_rolls_back_the_parts_in_other_places() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 1 { Queue::durable(name) } else { quorum(name) });
    for (node, mut short) in
        [(0, quorum("short-0")), (1, Queue::durable("short-1")), (2, Queue::durable("short-2"))]
    {
        short
            .arguments
            .0
            .extend(table([("x-max-length", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))]).0);
        cluster.nodes[node].peer().declare(1, &short);
        for (count, lines) in [
            (3, ["ping\t1\t0", "pong\t1\t0", "journal\t0\t0"]),
            (2, ["ping\t0\t0", "pong\t0\t0", "journal\t1\t0"]),
        ] {
            let mut peer = transactional(cluster.nodes[2].address());
            if count == 3 {
                QUEUES[..2].iter().for_each(|queue| publish(&mut peer, queue, "job"));
                commit(&mut peer);
            }
            for queue in &QUEUES[..2] {
                let tag = peer.get(1, queue, false).unwrap().tag;
                peer.ack(1, tag);
            }
            publish(&mut peer, "journal", "done");
            (0..count).for_each(|_| publish(&mut peer, short.queue, "result"));
            match count {
                3 => peer.refused(1, &Method::TxCommit {}, 406, REFUSAL),
                _ => commit(&mut peer),
            }
            cluster.has(&lines);
            cluster.has(&[&format!("{}\t{}\t0", short.queue, if count == 3 { 0 } else { 2 })]);
        }
        assert_eq!(cluster.nodes[0].peer().drain(1, "journal"), ["done"]);
    }
}

#[test]
fn commit_takes_scheduled_and_large_messages_and_buffers_for_a_node_that_is_down() {
    let mut cluster =
        Cluster::with_relay(|node, name| if node == 0 { quorum(name) } else { Queue::durable(name) });
    let (mut peer, large) = (transactional(cluster.nodes[1].address()), "x".repeat(6 << 20));
    let mut properties = persistent();
    properties.headers = Some(table([("x-delay", FieldValue::I32(1))]));
    for queue in QUEUES {
        publish(&mut peer, queue, &large);
        peer.publish_with(
            1,
            &Publish { body: b"later", properties: properties.clone(), ..Publish::to("", queue) },
        );
    }
    commit(&mut peer);
    cluster.has(&["ping\t2\t0", "pong\t2\t0", "journal\t2\t0"]);

    cluster.nodes[2].stop();
    QUEUES.iter().for_each(|queue| publish(&mut peer, queue, "meanwhile"));
    commit(&mut peer);
    cluster.nodes[2].start_again();
    QUEUES.iter().for_each(|queue| publish(&mut peer, queue, "after"));
    commit(&mut peer);
    for queue in QUEUES {
        let mut bodies = cluster.nodes[0].peer().drain(1, queue);
        // The schedule may be in a place that finishes first.
        bodies[..2].sort_by_key(|body| body == "later");
        assert!(bodies[0] == large);
        assert_eq!(bodies[1..], ["later", "meanwhile", "after"], "{queue}");
    }
}

#[test]
fn commits_and_messages_count_as_memory_while_they_wait_for_other_nodes() {
    let mut cluster = Cluster::start();
    let (mut plain, mut committer) = (cluster.nodes[0].peer(), cluster.nodes[0].peer());
    plain.declare(1, &quorum("orders"));
    committer.call(1, &Method::TxSelect {});
    (1..3).for_each(|node| cluster.nodes[node].process().signal(Signal::STOP));
    let body = vec![b'x'; 1 << 20];
    for peer in [&mut plain, &mut committer] {
        peer.publish_with(1, &Publish { body: &body, ..Publish::to("", "orders") });
    }
    committer.send(1, &Method::TxCommit {});
    await_held(&cluster.nodes[0], "transit", 2);

    (1..3).for_each(|node| cluster.nodes[node].process().signal(Signal::CONT));
    await_held(&cluster.nodes[0], "transit", 0);
}

#[test]
fn large_commits_take_turns_on_their_nodes_and_on_the_leader() {
    let mut cluster = Cluster::start_with(|options| limited(options, "24MiB"));
    cluster.nodes[0].peer().declare(1, &quorum("q"));
    let addresses = [0, 0, 1, 1, 2, 2].map(|node| cluster.nodes[node].address());
    let (clients, mut most) = (std::thread::spawn(move || commit_together(&addresses, &["q"], 2)), 0);
    eventually(|| {
        most = cluster.nodes.iter().map(|node| held_mib(node, "commits")).fold(most, usize::max);
        clients.is_finished().then_some(())
    });
    clients.join().unwrap();
    // The leader has one turn, and the parts of two steps that wait.
    assert!(most <= 6 + 2 * 2, "{most} MiB were held");
    cluster.nodes[0].peer().await_counts(1, "q", (6 * 2 * 16, 0));
    cluster.nodes.iter_mut().for_each(|node| assert_peak(node, 100));
}

#[test]
fn large_commits_of_all_nodes_for_two_places_do_not_wait_for_each_other() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 1 { Queue::durable(name) } else { quorum(name) });
    for node in &cluster.nodes {
        node.ctl(&["set_vm_memory_high_watermark", "absolute", "16MiB"]);
    }
    commit_together(&[0, 0, 1, 1, 2, 2].map(|node| cluster.nodes[node].address()), &QUEUES[..2], 1);
    QUEUES[..2].iter().for_each(|queue| cluster.nodes[0].peer().await_counts(1, queue, (6 * 8, 0)));
    cluster.nodes.iter().for_each(|node| await_held(node, "commits", 0));
}

#[test]
fn followers_count_a_prepared_part_until_it_is_decided() {
    let cluster = Cluster::with_relay(|_, name| quorum(name));
    cluster.nodes.iter().for_each(|node| node.fail_at("commit.prepared", "pause"));
    let address = cluster.nodes[0].address();
    let client = std::thread::spawn(move || commit_together(&[address], &QUEUES, 6));
    for node in &cluster.nodes {
        eventually(|| (held_mib(node, "undecided") >= 2).then_some(()));
    }
    cluster.nodes.iter().for_each(|node| node.fail_at("commit.prepared", "off"));
    client.join().unwrap();
    cluster.nodes.iter().for_each(|node| await_held(node, "undecided", 0));
}

#[test]
fn large_entry_counts_until_it_is_committed_and_then_leaves_an_idle_group() {
    let mut cluster = Cluster::start();
    let mut peer = transactional(cluster.nodes[0].address());
    peer.declare(1, &quorum("q"));
    cluster.nodes[0].ctl(&["transfer_leadership", "q", &name(0)]);
    publish(&mut peer, "q", &"x".repeat(10 << 20));
    cluster.nodes[0].fail_at("commit.deciding", "pause");
    peer.send(1, &Method::TxCommit {});
    cluster.nodes[0].await_fail_point("commit.deciding");
    (1..3).for_each(|node| cluster.nodes[node].process().signal(Signal::STOP));
    cluster.nodes[0].fail_at("commit.deciding", "off");
    await_held(&cluster.nodes[0], "undecided", 10 - 8);
    (1..3).for_each(|node| cluster.nodes[node].process().signal(Signal::CONT));
    cluster.has(&["q\t1\t0"]);
    cluster.nodes.iter().for_each(|node| await_held(node, "undecided", 0));
}

#[test]
fn large_commit_takes_at_most_four_times_its_size() {
    const MIB: u64 = 24;
    let mut cluster = Cluster::start_with(without_free_cache)
        .declare_relay(|node, name| if node == 0 { quorum(name) } else { Queue::durable(name) });
    cluster.nodes[0].ctl(&["transfer_leadership", "ping", &name(0)]);
    let before = [0, 1, 2].map(|node| cluster.nodes[node].process().anonymous_bytes() >> 20);
    // The most copies are of a part that the client's node prepares.
    let queues = [&QUEUES[..], &[QUEUES[1]; 400]].concat();
    commit_together(&[cluster.nodes[1].address()], &queues, MIB as usize);
    cluster.nodes.iter_mut().zip(before).for_each(|(node, before)| assert_peak(node, before + 4 * MIB));
}
