//! Named publishers are remembered up to a limit. Beyond it, the longest idle are forgotten and counted.

use std::ops::Range;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, FieldValue, Options, Peer, Properties, Publish, Queue, table, text};

const LIMIT: u32 = 100_000;

fn send(peer: &mut Peer, channel: u16, publisher: u32, id: i64) {
    let headers = Some(table([
        ("x-stream-publisher-reference", text(&format!("{publisher:06}"))),
        ("x-stream-publishing-id", FieldValue::I64(id)),
    ]));
    let properties = Properties { headers, ..persistent() };
    peer.publish_with(channel, &Publish { properties, ..Publish::to("", "q") });
}

/// Publishes the first message of each publisher, and waits for the confirms.
pub(crate) fn publish(peer: &mut Peer, publishers: Range<u32>) {
    peer.open_channel(2);
    peer.select_confirms(2);
    publishers.clone().for_each(|publisher| send(peer, 2, publisher, 1));
    peer.confirmed_up_to(2, publishers.len() as u64);
    peer.close_channel(2);
}

#[test]
fn streams_and_queues_remember_1100_publishers_across_a_restart() {
    let mut broker = Broker::start(Options::log());
    for argument in [("x-queue-type", text("stream")), ("x-publisher-deduplication", FieldValue::Bool(true))]
    {
        let mut peer = broker.peer();
        peer.declare(1, &Queue { arguments: table([argument]), ..Queue::durable("q") });
        publish(&mut peer, 0..1100);
        peer.close();
        broker.restart();
        let mut peer = broker.peer();
        publish(&mut peer, 0..1100);
        assert_eq!(peer.delete(1, "q"), 1100);
    }
}

/// Fills the queue `q` with one publisher more than it remembers. The publisher 0 is the first, but stays active.
pub(crate) fn exceed_the_limit(broker: &Broker, queue_type: &str) {
    let mut arguments = table([("x-queue-type", text(queue_type))]);
    if queue_type != "stream" {
        arguments.0.push(("x-publisher-deduplication".to_owned(), FieldValue::Bool(true)));
    }
    let mut peer = broker.peer();
    peer.declare(1, &Queue { arguments, ..Queue::durable("q") });
    (0..LIMIT).step_by(5_000).for_each(|first| publish(&mut peer, first..first + 5_000));
    peer.select_confirms(1);
    send(&mut peer, 1, 0, 2);
    send(&mut peer, 1, LIMIT, 1);
    peer.confirmed_up_to(1, 2);
    assert_eq!(broker.ctl(&["list_queues", "publishers_forgotten"]), "1\n");
}

/// Checks that [`exceed_the_limit`] has displaced the publisher 1, and that the order of the others is known.
pub(crate) fn assert_longest_idle_are_forgotten(broker: &Broker) {
    let (mut peer, mut messages) = (broker.peer(), LIMIT + 2);
    // The return of the publisher 1 displaces the next one.
    for (publisher, is_forgotten) in
        [(0, false), (2, false), (LIMIT, false), (1, true), (0, false), (2, true)]
    {
        publish(&mut peer, publisher..publisher + 1);
        messages += u32::from(is_forgotten);
        peer.await_counts(1, "q", (messages, 0));
    }
}

#[test]
fn publisher_beyond_the_limit_displaces_the_longest_idle_one_also_after_a_crash() {
    for queue_type in ["classic", "stream"] {
        let mut broker = Broker::start(Options::log());
        exceed_the_limit(&broker, queue_type);
        broker.kill();
        broker.start_again();
        // The first start has read the log, and the second reads a checkpoint.
        broker.restart();
        assert_longest_idle_are_forgotten(&broker);
    }
}
