//! What consumers keep when their queue gets another leader, and which messages count as redelivered then.

use std::ops::Range;

use posthouse_testkit::calls::Consume;
use posthouse_testkit::{FieldValue, Peer, Properties, Publish, Queue, table, text};
use rustix::process::Signal;

use crate::cluster::queues::schedules::{now_ms, schedule};
use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, name};

const YES: FieldValue = FieldValue::Bool(true);

fn quorum_with<'a>(queue: &'a str, argument: &str) -> Queue<'a> {
    Queue { arguments: table([("x-queue-type", text("quorum")), (argument, YES)]), ..Queue::durable(queue) }
}

impl Cluster {
    /// Publishes numbers with confirms. The even ones are one message group, and the odd ones another.
    pub(in crate::cluster) fn publish_range(&self, queue: &str, numbers: Range<u32>) {
        let (mut peer, count) = (self.nodes[1].peer(), numbers.len() as u64);
        peer.select_confirms(1);
        for number in numbers {
            let headers = Some(table([("x-message-group", FieldValue::I64((number % 2).into()))]));
            let (properties, body) = (Properties { headers, ..Properties::default() }, number.to_string());
            peer.publish_with(1, &Publish { properties, body: body.as_bytes(), ..Publish::to("", queue) });
        }
        peer.confirmed_up_to(1, count);
    }

    pub(in crate::cluster) fn consumer_on(&self, node: usize, prefetch: u16, consume: &Consume<'_>) -> Peer {
        let mut peer = self.nodes[node].peer();
        peer.prefetch(1, prefetch, false);
        peer.consume(1, consume);
        peer
    }

    pub(in crate::cluster) fn move_leaders(&self, queues: &[&str], node: usize) {
        for queue in queues {
            self.nodes[node].ctl(&["transfer_leadership", queue, &name(node)]);
            // Only a leader that has begun its work answers.
            self.nodes[node].peer().counts(1, queue);
        }
    }
}

/// Expects these numbers, and returns the last delivery's tag.
#[track_caller]
pub(in crate::cluster) fn expect_numbers(peer: &mut Peer, numbers: Range<u32>, redelivered: bool) -> u64 {
    let mut tag = 0;
    for number in numbers {
        let message = peer.message(1);
        assert_eq!((message.text(), message.redelivered), (number.to_string(), redelivered));
        tag = message.tag;
    }
    tag
}

#[test]
fn consumers_keep_their_turn_their_groups_and_their_exclusive_use() {
    let mut cluster = Cluster::start();
    let (mut peer, queues) = (cluster.nodes[1].peer(), ["busy", "idle", "groups", "mine", "log"]);
    peer.declare(1, &quorum_with("busy", "x-single-active-consumer"));
    peer.declare(1, &quorum_with("idle", "x-single-active-consumer"));
    peer.declare(1, &quorum_with("groups", "x-message-groups"));
    peer.declare(1, &quorum("mine"));
    peer.declare(1, &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("log") });
    cluster.move_leaders(&queues, 0);
    let arguments = table([("x-single-active-consumer", YES), ("x-stream-consumer-name", text("app"))]);
    let reader = Consume { arguments, ..Consume::from("log") };
    // A new leader hears first from its own node, so the waiting consumers are there.
    let [mut busy, mut idle, mut log] = [Consume::from("busy"), Consume::from("idle"), reader]
        .map(|consume| [2, 1].map(|node| cluster.consumer_on(node, 99, &consume)));
    let mut owner = cluster.consumer_on(2, 99, &Consume { exclusive: true, ..Consume::from("mine") });
    let mut holders = [0, 1].map(|group| {
        let mut holder = cluster.consumer_on(2 - group as usize, 99, &Consume::from("groups"));
        cluster.publish_range("groups", group..group + 1);
        expect_numbers(&mut holder, group..group + 1, false);
        holder
    });
    for round in 0..5 {
        match round {
            1 | 3 => cluster.move_leaders(&queues, 1),
            2 => cluster.move_leaders(&queues, 0),
            4 => {
                cluster.move_leaders(&queues, 0);
                cluster.nodes[0].kill();
            }
            _ => {}
        }
        peer.refused(
            1,
            &Consume::from("mine").method(),
            403,
            "ACCESS_REFUSED - queue 'mine' in vhost '/' in exclusive use",
        );
        for (queue, active) in
            [("busy", &mut busy[0]), ("idle", &mut idle[0]), ("log", &mut log[0]), ("mine", &mut owner)]
        {
            cluster.publish_range(queue, round..round + 1);
            let tag = expect_numbers(active, round..round + 1, false);
            if queue != "busy" {
                active.ack(1, tag);
            }
        }
        // In the opposite order, in which consumers would not get free groups.
        for number in [2 * round + 3, 2 * round + 2] {
            cluster.publish_range("groups", number..number + 1);
            expect_numbers(&mut holders[number as usize % 2], number..number + 1, false);
        }
    }
    busy[0].close_channel(1);
    expect_numbers(&mut busy[1], 0..5, true);
    holders[0].ack(1, 1);
    holders[0].close_channel(1);
    expect_numbers(&mut holders[1], 2..3, true);
}

#[test]
fn only_what_may_have_been_delivered_is_marked_after_a_kill_a_drain_and_a_restart() {
    let mut cluster = Cluster::start();
    let (mut peer, queues) = (cluster.nodes[1].peer(), ["untouched", "begun"]);
    for queue in queues {
        peer.declare(1, &quorum(queue));
        cluster.publish_range(queue, 0..500);
    }
    cluster.move_leaders(&queues, 0);
    // No other node learns of these deliveries from the client.
    let mut lost = cluster.consumer_on(0, 10, &Consume::from("begun"));
    expect_numbers(&mut lost, 0..10, false);
    cluster.nodes[0].kill();
    for queue in queues {
        cluster.publish_range(queue, 500..501);
    }
    cluster.nodes[0].start_again();
    cluster.move_leaders(&queues, 2);
    cluster.nodes[2].ctl(&["drain"]);
    cluster.nodes[2].restart();
    cluster.move_leaders(&queues, 2);

    expect_numbers(&mut cluster.consumer_on(1, 0, &Consume::from("untouched")), 0..501, false);
    let mut next = cluster.consumer_on(1, 0, &Consume::from("begun"));
    expect_numbers(&mut next, 0..10, true);
    expect_numbers(&mut next, 10..501, false);
}

#[test]
fn scheduled_messages_and_dead_letters_that_only_waited_are_not_marked() {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    let to_dead = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))];
    let mut waiting = quorum("waiting");
    waiting.arguments.0.extend(table(to_dead).0);
    for queue in [waiting, quorum("dead"), quorum("due")] {
        peer.declare(1, &queue);
    }
    cluster.publish_range("waiting", 0..20);
    peer.select_confirms(1);
    let due_ms = now_ms() + 10_000;
    (0..20).for_each(|number| schedule(&mut peer, "due", due_ms, &number.to_string()));
    peer.confirmed_up_to(1, 20);
    // A drain at the very time when they are due may mark them.
    for node in cluster.nodes.iter().take_while(|_| now_ms() + 5000 < due_ms) {
        node.ctl(&["drain"]);
        node.ctl(&["revive"]);
    }
    cluster.nodes[0].ctl(&["set_policy", "none", "waiting", r#"{"message-ttl":1}"#]);
    for queue in ["dead", "due"] {
        expect_numbers(&mut cluster.consumer_on(1, 0, &Consume::from(queue)), 0..20, false);
    }
}

#[test]
fn exclusive_consumer_of_activemq_keeps_its_queue_while_a_node_is_slow_to_answer() {
    let mut cluster = Cluster::start();
    let arguments = table([("x-queue-type", text("quorum")), ("x-preset", text("activemq"))]);
    // With the preset, the slow node may even be its own.
    for (queue, node) in [(quorum("plain"), 0), (Queue { arguments, ..Queue::durable("preset") }, 2)] {
        cluster.nodes[1].peer().declare(1, &queue);
        cluster.move_leaders(&[queue.queue], 0);
        let mut other = cluster.consumer_on(1, 9, &Consume::from(queue.queue));
        let arguments = table([("x-exclusive-consumer", YES)]);
        let mut owner = cluster.consumer_on(node, 9, &Consume { arguments, ..Consume::from(queue.queue) });
        cluster.nodes[2].process().signal(Signal::STOP);
        cluster.move_leaders(&[queue.queue], 1);
        cluster.publish_range(queue.queue, 0..1);
        cluster.nodes[2].process().signal(Signal::CONT);
        expect_numbers(&mut owner, 0..1, false);
        owner.close_channel(1);
        expect_numbers(&mut other, 0..1, true);
    }
}
