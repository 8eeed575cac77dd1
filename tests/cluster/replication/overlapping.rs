//! Leaders with slow disks, whose proposals overlap.

use std::thread;
use std::time::Duration;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Consume, FieldValue, Properties, Publish, Queue, table, text};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::{publish, quorum};
use crate::management::eventually;

const SYNC: &str = "fault.sync";
const SLOW: &str = "sleep(20)";

/// Publishes on the first node, without waiting for confirms, while the second one leads and suffers `trouble`. Each
/// message must then be confirmed, and be in the queue once and in order.
fn assert_messages_outlast(trouble: impl FnOnce(&mut Cluster) + Send) {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.select_confirms(1);
    cluster.nodes.iter().for_each(|node| node.fail_at(SYNC, SLOW));
    cluster.move_leaders(&["orders"], 1);
    let mut sent = 0;
    let mut publish_some = || {
        for _ in 0..50 {
            publish(&mut peer, &sent.to_string());
            sent += 1;
            // So that they are many batches.
            thread::sleep(Duration::from_millis(3));
        }
    };
    publish_some();
    thread::scope(|scope| {
        let troubling = scope.spawn(|| trouble(&mut cluster));
        while !troubling.is_finished() {
            publish_some();
        }
    });
    publish_some();
    peer.confirmed_up_to(1, sent);
    publish(&mut peer, "last");
    let mut consumer = cluster.nodes[2].peer();
    consumer.consume(1, &Consume::from("orders"));
    for expected in (0..sent).map(|number| number.to_string()).chain(["last".to_owned()]) {
        let message = consumer.message(1);
        assert_eq!(message.text(), expected);
        consumer.ack(1, message.tag);
    }
}

#[test]
fn messages_outlast_the_death_of_their_leader() {
    assert_messages_outlast(|cluster| cluster.nodes[1].kill());
}

#[test]
fn messages_outlast_transfers_of_the_leadership() {
    assert_messages_outlast(|cluster| (2..8).for_each(|turn| cluster.move_leaders(&["orders"], turn % 3)));
}

#[test]
fn messages_outlast_a_lease_that_lapses_and_returns() {
    assert_messages_outlast(|cluster| {
        let (leader, followers) = (&cluster.nodes[1], [&cluster.nodes[0], &cluster.nodes[2]]);
        leader.fail_at("handover.stepped_down", "sleep(0)");
        followers.iter().for_each(|node| node.fail_at(SYNC, "pause"));
        eventually(|| leader.has_reached("handover.stepped_down").then_some(()));
        followers.iter().for_each(|node| node.fail_at(SYNC, SLOW));
    });
}

#[test]
fn numbered_message_that_a_leader_drops_as_it_steps_down_is_no_duplicate() {
    const GATE_CLOSED: &str = "handover.gate_closed";
    const BATCH_ENTERED: &str = "fault.majority";
    let cluster = Cluster::start();
    let arguments =
        table([("x-queue-type", text("quorum")), ("x-publisher-deduplication", FieldValue::Bool(true))]);
    let mut peer = cluster.nodes[1].peer();
    peer.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    peer.select_confirms(1);
    cluster.move_leaders(&["orders"], 1);
    let (leader, followers) = (&cluster.nodes[1], [&cluster.nodes[0], &cluster.nodes[2]]);
    leader.fail_at(GATE_CLOSED, "pause");
    followers.iter().for_each(|node| node.fail_at(SYNC, "pause"));
    // No follower can store this message, so the leader steps down.
    publish(&mut peer, "first");
    leader.await_fail_point(GATE_CLOSED);

    // The queue still takes the message, but its group records nothing any more.
    leader.fail_at(BATCH_ENTERED, "sleep(0)");
    let id = ("x-stream-publishing-id", FieldValue::I64(1));
    let headers = Some(table([("x-stream-publisher-reference", text("app")), id]));
    let properties = Properties { headers, ..persistent() };
    peer.publish_with(1, &Publish { body: b"numbered", properties, ..Publish::to("", "orders") });
    leader.await_fail_point(BATCH_ENTERED);
    leader.fail_at(GATE_CLOSED, "off");
    followers.iter().for_each(|node| node.fail_at(SYNC, "off"));

    publish(&mut peer, "last");
    peer.confirmed_up_to(1, 3);
    peer.consume(1, &Consume::from("orders"));
    for expected in ["first", "numbered", "last"] {
        assert_eq!(peer.message(1).text(), expected);
    }
}
