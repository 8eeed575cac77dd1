//! Planned transfers of leadership while messages move between queues.

use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Consume, FieldValue, Method, Publish, Queue, table, text};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;

#[test]
fn planned_transfers_repeat_no_dead_letter() {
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
    during_transfers(&cluster, || {
        sent += 1;
        peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", "orders") });
        crate::cluster::replication::replicated::await_confirm(&mut peer, u64::from(sent));
    });
    cluster.all_print(&[0], &["list_queues", "name", "messages", "messages_dlx"], "orders\t0\t0");
    let arrived = ["replicated", "classic"].map(|target| peer.counts(1, target).0);
    assert_eq!(arrived, [sent; 2]);
}

#[test]
fn delivery_count_never_falls_in_planned_transfers() {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    let arguments =
        table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(i32::MAX))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    crate::cluster::publish(&mut peer, "", "orders", "poison");
    peer.consume(1, &Consume::from("orders"));
    let mut last = None;
    during_transfers(&cluster, || {
        let message = peer.message(1);
        let count = message.properties().headers.and_then(|all| all.get("x-delivery-count")?.as_int());
        assert!(count >= last, "{count:?} after {last:?}");
        last = count;
        peer.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue: true });
    });
    assert!(last > Some(1));
}

#[test]
fn moves_and_purges_of_messages_continue_on_the_next_leader() {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.declare(1, &Queue::durable("aside"));
    cluster.publish_range("orders", 0..10);
    let commands = [&["move_messages", "orders", "aside"][..], &["purge_messages", "orders"]];
    for (leader, command) in commands.into_iter().enumerate() {
        cluster.move_leaders(&["orders"], leader);
        let node = &cluster.nodes[leader];
        // Commands still come to a leader that has just stepped down.
        node.fail_at("handover.stepped_down", "sleep(1000)");
        thread::scope(|scope| {
            scope.spawn(|| cluster.move_leaders(&["orders"], leader + 1));
            node.await_fail_point("handover.stepped_down");
            let said = node.ctl(&[command, &["--count", "3", "--formatter", "json"]].concat());
            assert_eq!(said, "{\"messages\":3,\"stayed\":0}\n");
        });
    }
    assert_eq!(peer.drain(1, "aside"), ["0", "1", "2"]);
    assert_eq!(peer.drain(1, "orders"), ["6", "7", "8", "9"]);
}

/// Repeats a step while the leadership moves ten times.
fn during_transfers(cluster: &Cluster, mut step: impl FnMut()) {
    thread::scope(|scope| {
        let moving = scope.spawn(|| (0..10).for_each(|turn| cluster.move_leaders(&["orders"], turn % 3)));
        while !moving.is_finished() {
            step();
        }
    });
}
