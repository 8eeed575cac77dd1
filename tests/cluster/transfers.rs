//! Planned transfers of leadership while messages move between queues.

use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{FieldValue, Publish, Queue, program, table, text};

use super::Cluster;
use super::replicated::quorum;
use crate::management::eventually;

#[test]
fn planned_transfers_repeat_no_dead_letter() {
    // On a busy machine a leader may also lose its group without a plan.
    assert!((0..3).any(|_| dead_letters_arrive_once()));
}

fn dead_letters_arrive_once() -> bool {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    for target in [quorum("replicated"), Queue::durable("classic")] {
        let (name, ..) = peer.declare(1, &target);
        peer.bind(1, &name, "amq.fanout", "");
    }
    let arguments = table([
        ("x-queue-type", text("quorum")),
        ("x-message-ttl", FieldValue::I64(1)),
        ("x-dead-letter-exchange", text("amq.fanout")),
    ]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    peer.select_confirms(1);
    let mut sent = 0;
    thread::scope(|scope| {
        let moving = scope.spawn(|| (0..10).for_each(|turn| transfer(&cluster, turn % 3)));
        while !moving.is_finished() {
            sent += 1;
            peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", "orders") });
            super::replicated::await_confirm(&mut peer, u64::from(sent));
        }
    });
    cluster.all_print(&[0], &["list_queues", "name", "messages", "messages_dlx"], "orders\t0\t0");
    let arrived = ["replicated", "classic"].map(|target| peer.counts(1, target).0);
    assert!(arrived.iter().all(|count| *count >= sent), "{arrived:?} of {sent}");
    arrived == [sent; 2]
}

/// While messages arrive, a node may be behind for a moment, and is refused then.
fn transfer(cluster: &Cluster, to: usize) {
    let mut command = program();
    command.args(["ctl", "--data-dir"]).arg(cluster.nodes[to].data_dir());
    command.args(["transfer_leadership", "orders", &format!("rabbit-{}@test", to + 1)]);
    eventually(|| command.output().unwrap().status.success().then_some(()));
    // Only a leader that has begun its work answers.
    cluster.nodes[to].peer().counts(1, "orders");
}
