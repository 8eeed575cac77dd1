//! One node's clock is wrong.

use std::os::unix::fs::FileExt;
use std::process::Command;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, FieldValue, Options, Queue, table, text};
use tempfile::TempDir;

use crate::audit::Audit;
use crate::cluster::Cluster;
use crate::cluster::membership::first_member::store;
use crate::management::eventually;
use crate::protection::files_with;

const HOUR_S: i64 = 3600;

/// The clock of the processes that preload the library of the fault suite.
pub(crate) struct Clock(TempDir);

impl Clock {
    pub(crate) fn ahead_by(seconds: i64) -> Self {
        let clock = Self(tempfile::tempdir().unwrap());
        let (source, library) = ("../clients/cluster/machine.c", clock.0.path().join("machine.so"));
        let built = Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(library).status();
        assert!(built.unwrap().success());
        std::fs::write(clock.0.path().join("controls"), [0; 4096]).unwrap();
        clock.set_ahead(seconds);
        clock
    }

    pub(crate) fn set_ahead(&self, seconds: i64) {
        let controls = std::fs::File::options().write(true).open(self.0.path().join("controls"));
        controls.unwrap().write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }

    pub(crate) fn of_first_node(&self, node: usize, options: Options) -> Options {
        let path = |name| self.0.path().join(name).display().to_string();
        match node {
            0 => options.set("LD_PRELOAD", path("machine.so")).set("MACHINE_CONTROLS", path("controls")),
            _ => options,
        }
    }
}

fn defects(node: &Broker) -> String {
    node.http().ask("GET", "health/checks/defects").1.to_string()
}

#[test]
fn one_wrong_clock_expires_nothing_and_is_a_defect() {
    let clock = Clock::ahead_by(-2 * HOUR_S);
    let mut cluster = Cluster::start_nodes(3, |node, options| clock.of_first_node(node, options));
    let queues = [(0, "here", "classic"), (1, "there", "classic"), (1, "orders", "quorum")];
    for (node, queue, kind) in queues {
        let hour = || FieldValue::I64(HOUR_S * 1000);
        let arguments =
            table([("x-queue-type", text(kind)), ("x-message-ttl", hour()), ("x-expires", hour())]);
        let mut peer = cluster.nodes[node].peer();
        peer.declare(1, &Queue { arguments, ..Queue::durable(queue) });
        peer.bind(1, queue, "amq.fanout", "");
    }
    let publish_and_count = |cluster: &Cluster, count| {
        (0..2)
            .for_each(|node| store(&mut cluster.nodes[node].peer(), ("amq.fanout", ""), "new", persistent()));
        let mut peer = cluster.nodes[1].peer();
        assert_eq!(queues.map(|(_, queue, _)| peer.counts(1, queue).0), [count; 3]);
    };
    publish_and_count(&cluster, 2);
    assert!(defects(&cluster.nodes[0]).contains("s behind the cluster's time"));
    assert!(!defects(&cluster.nodes[1]).contains("clock"));

    cluster.move_leaders(&["orders"], 0);
    clock.set_ahead(200 * HOUR_S);
    publish_and_count(&cluster, 4);
    assert!(defects(&cluster.nodes[0]).contains("s ahead of the cluster's time"));

    // Only the running node knows which of the two clocks is right.
    cluster.nodes[2].kill();
    cluster.nodes[0].kill();
    cluster.nodes[0].start_again();
    publish_and_count(&cluster, 6);
    clock.set_ahead(0);
    assert!(!defects(&cluster.nodes[0]).contains("clock"));
}

#[test]
fn leader_whose_clock_is_ahead_retains_new_records() {
    let clock = Clock::ahead_by(200 * HOUR_S);
    let cluster = Cluster::start_nodes(3, |node, options| clock.of_first_node(node, options));
    let mut peer = cluster.nodes[1].peer();
    for (stream, age) in [("week", "7D"), ("second", "1s")] {
        let segments = ("x-stream-max-segment-size-bytes", FieldValue::I64(70_000));
        let arguments = table([("x-queue-type", text("stream")), ("x-max-age", text(age)), segments]);
        peer.declare(1, &Queue { arguments, ..Queue::durable(stream) });
        cluster.move_leaders(&[stream], 0);
        (0..5).for_each(|_| store(&mut peer, ("", stream), &"x".repeat(80_000), persistent()));
    }
    eventually(|| (peer.counts(1, "second").0 < 5).then_some(()));
    assert_eq!(peer.counts(1, "week").0, 5);
}

#[test]
fn node_whose_clock_is_ahead_keeps_its_audit_log() {
    let (clock, audit) = (Clock::ahead_by(0), Audit::new());
    let mut cluster =
        Cluster::start_nodes(3, |node, options| clock.of_first_node(node, audit.of(node, options)));
    cluster.nodes[0].ctl(&["add_vhost", "evidence"]);
    cluster.nodes[0].stop();
    clock.set_ahead(2 * 365 * 24 * HOUR_S);
    cluster.nodes[0].start_again();
    cluster.nodes[0].ctl(&["add_vhost", "later"]);
    cluster.nodes[0].stop();
    assert_ne!(files_with(audit.dir(0), "evidence"), "");
    audit.verify(0, &[]).unwrap();
}
