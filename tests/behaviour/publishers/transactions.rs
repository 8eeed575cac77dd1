//! Transactions: publishes and acknowledgements take effect with the commit.

use posthouse_model::field::FieldValue;
use posthouse_testkit::{Method, Peer, Publish, Queue, expect_method, table, text};

use crate::behaviour::{broker, unique};

fn select(peer: &mut Peer, channel: u16) {
    peer.send(channel, &Method::TxSelect {});
    expect_method!(peer, channel, Method::TxSelectOk {});
}

fn commit(peer: &mut Peer, channel: u16) {
    peer.send(channel, &Method::TxCommit {});
    expect_method!(peer, channel, Method::TxCommitOk {});
}

fn roll_back(peer: &mut Peer, channel: u16) {
    peer.send(channel, &Method::TxRollback {});
    expect_method!(peer, channel, Method::TxRollbackOk {});
}

/// Declares a queue and puts channel 2 into transactional mode.
fn transactional(peer: &mut Peer) -> String {
    peer.open_channel(2);
    select(peer, 2);
    peer.server_named(1)
}

#[test]
fn publishes_arrive_with_the_commit() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    for text in ["a", "b", "c"] {
        peer.publish(2, "", &queue, text);
    }
    peer.expect_quiet(2);
    assert_eq!(peer.counts(1, &queue), (0, 0));
    commit(&mut peer, 2);
    assert_eq!(peer.drain(1, &queue), ["a", "b", "c"]);
    // A commit begins the next transaction.
    peer.publish(2, "", &queue, "d");
    peer.expect_quiet(2);
    assert_eq!(peer.counts(1, &queue), (0, 0));
    commit(&mut peer, 2);
    assert_eq!(peer.drain(1, &queue), ["d"]);
    commit(&mut peer, 2);
}

#[test]
fn publishes_are_discarded_by_a_rollback() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    peer.publish(2, "", &queue, "a");
    roll_back(&mut peer, 2);
    peer.publish(2, "", &queue, "b");
    commit(&mut peer, 2);
    assert_eq!(peer.drain(1, &queue), ["b"]);
}

#[test]
fn uncommitted_publishes_are_discarded_with_the_channel() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    peer.publish(2, "", &queue, "a");
    peer.close_channel(2);
    assert_eq!(peer.counts(1, &queue), (0, 0));
}

#[test]
fn acknowledgements_apply_with_the_commit() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    for text in ["a", "b", "c"] {
        peer.publish(1, "", &queue, text);
    }
    for _ in 0..3 {
        peer.get(2, &queue, false).expect("a message");
    }
    peer.ack(2, 1);
    peer.send(2, &Method::BasicReject { delivery_tag: 2, requeue: true });
    peer.expect_quiet(2);
    assert_eq!(peer.counts(1, &queue), (0, 0));
    commit(&mut peer, 2);
    assert_eq!(peer.counts(1, &queue), (1, 0));
    peer.close_channel(2);
    assert_eq!(peer.drain(1, &queue), ["b", "c"]);
}

#[test]
fn full_queue_rolls_the_whole_commit_back() {
    let mut peer = broker().peer();
    let (queue, short) = (transactional(&mut peer), unique("short"));
    let arguments = table([("x-max-length", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))]);
    peer.declare(1, &Queue { arguments, ..Queue::named(&short) });
    peer.publish(1, "", &queue, "job");
    let work = |peer: &mut Peer, results: usize| {
        let tag = peer.get(2, &queue, false).expect("a message").tag;
        peer.ack(2, tag);
        for _ in 0..results {
            peer.publish(2, "", &short, "result");
            peer.publish(2, "", &queue, "next");
        }
    };
    work(&mut peer, 3);
    peer.refused(2, &Method::TxCommit {}, 406, "PRECONDITION_FAILED - partial tx completion");
    peer.await_counts(1, &queue, (1, 0));
    assert_eq!(peer.counts(1, &short), (0, 0));
    // The capacity that it had reserved is free again.
    select(&mut peer, 2);
    work(&mut peer, 2);
    commit(&mut peer, 2);
    assert_eq!(peer.drain(1, &queue), ["next"; 2]);
    assert_eq!(peer.drain(1, &short), ["result"; 2]);
}

#[test]
fn rollback_leaves_messages_unacknowledged() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    for text in ["a", "b"] {
        peer.publish(1, "", &queue, text);
    }
    for _ in 0..2 {
        peer.get(2, &queue, false).expect("a message");
    }
    peer.send(2, &Method::BasicAck { delivery_tag: 2, multiple: true });
    roll_back(&mut peer, 2);
    // Rolled back acknowledgements do not requeue the messages.
    assert_eq!(peer.counts(1, &queue), (0, 0));
    peer.ack(2, 1);
    commit(&mut peer, 2);
    peer.close_channel(2);
    assert_eq!(peer.drain(1, &queue), ["b"]);
}

#[test]
fn uncommitted_acknowledgements_are_discarded_with_the_channel() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    peer.publish(1, "", &queue, "a");
    peer.get(2, &queue, false).expect("a message");
    peer.ack(2, 1);
    peer.close_channel(2);
    let message = peer.get(1, &queue, true).expect("it is back");
    assert_eq!((message.text(), message.redelivered), ("a".into(), true));
}

#[test]
fn unroutable_messages_are_returned_with_the_commit() {
    let mut peer = broker().peer();
    transactional(&mut peer);
    let nowhere = unique("nowhere");
    peer.publish_with(2, &Publish { mandatory: true, body: b"back", ..Publish::to("", &nowhere) });
    peer.expect_quiet(2);
    peer.send(2, &Method::TxCommit {});
    let returned = peer.message(2);
    assert_eq!((returned.reply.0, returned.body.as_slice()), (312, &b"back"[..]));
    expect_method!(peer, 2, Method::TxCommitOk {});
}

#[test]
fn recovered_messages_are_delivered_again_before_the_commit() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    peer.publish(1, "", &queue, "a");
    assert_eq!(peer.get(2, &queue, false).unwrap().text(), "a");
    peer.send(2, &Method::BasicRecover { requeue: true });
    expect_method!(peer, 2, Method::BasicRecoverOk {});
    assert!(peer.get(2, &queue, true).unwrap().redelivered);
}

#[test]
fn repeated_tx_select_changes_nothing() {
    let mut peer = broker().peer();
    let queue = transactional(&mut peer);
    peer.publish(2, "", &queue, "a");
    select(&mut peer, 2);
    commit(&mut peer, 2);
    assert_eq!(peer.drain(1, &queue), ["a"]);
}
