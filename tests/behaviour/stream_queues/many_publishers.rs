//! Named publishers are remembered or refused, and never silently forgotten.

use std::ops::Range;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, FieldValue, Method, Options, Peer, Properties, Publish, Queue, table, text};

const LIMIT: u32 = 100_000;

fn send(peer: &mut Peer, channel: u16, publisher: u32) {
    let headers = Some(table([
        ("x-stream-publisher-reference", text(&publisher.to_string())),
        ("x-stream-publishing-id", FieldValue::I64(1)),
    ]));
    let properties = Properties { headers, ..persistent() };
    peer.publish_with(channel, &Publish { properties, ..Publish::to("", "q") });
}

/// Publishes the first message of each publisher, and waits for the confirms.
fn publish(peer: &mut Peer, publishers: Range<u32>) {
    peer.open_channel(2);
    peer.select_confirms(2);
    publishers.clone().for_each(|publisher| send(peer, 2, publisher));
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

#[test]
fn publisher_beyond_the_limit_is_refused_alone() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("q") });
    (0..LIMIT).step_by(10_000).for_each(|first| publish(&mut peer, first..first + 10_000));
    peer.select_confirms(1);
    peer.publish(1, "", "q", "not numbered");
    send(&mut peer, 1, LIMIT);
    for _ in 0..2 {
        match peer.method(1).get() {
            Method::BasicAck { delivery_tag: 1, .. } | Method::BasicNack { delivery_tag: 2, .. } => {}
            other => panic!("{other:?}"),
        }
    }
    publish(&mut peer, 0..1);
    peer.open_channel(3);
    peer.send(3, &Method::TxSelect {});
    assert_eq!(peer.method(3).get(), Method::TxSelectOk {});
    send(&mut peer, 3, LIMIT);
    peer.send(3, &Method::TxCommit {});
    assert!(matches!(peer.method(3).get(), Method::ChannelClose { reply_code: 406, .. }));
    assert_eq!(peer.counts(1, "q").0, LIMIT + 1);
}
