//! Local transactions.

use posthouse_testkit::openwire::TransactionStep::{Begin, CommitOnePhase, Rollback};
use posthouse_testkit::openwire::*;

use super::{close_consumer, dispatches, guest, publish_all, queue, ready, start};

/// Begins a transaction in which it sends `result` to the queue `out`, and acknowledges these dispatches if any.
pub(super) fn work(peer: &mut OpenWirePeer, number: i64, result: &str, got: &[MessageDispatch<'_>]) {
    let transaction_id = Some(peer.transaction_id(number));
    peer.send(peer.transaction(number, Begin));
    let message = Message { transaction_id: transaction_id.clone(), ..peer.text(queue("out"), result) };
    peer.send(message);
    if !got.is_empty() {
        peer.send(MessageAck { transaction_id, ..ack_of(AckKind::Standard, got) });
    }
}

#[test]
fn rollback_leaves_the_messages_with_the_client_and_a_commit_settles_them() {
    let broker = start();
    let mut peer = guest(&broker);
    publish_all(&mut peer, &queue("in"), &["1", "2", "3"]);
    peer.consume(1, queue("in"));
    let got = dispatches(&mut peer, 3);
    work(&mut peer, 1, "rolled back", &got[..2]);
    peer.call(peer.transaction(1, Rollback));
    peer.call(ack_of(AckKind::Redelivered, &got[..2]));
    assert_eq!([ready(&broker, "in"), ready(&broker, "out")], [[""; 0]; 2]);
    work(&mut peer, 2, "committed", &got[..2]);
    peer.call(peer.transaction(2, CommitOnePhase));
    peer.close();
    assert_eq!([ready(&broker, "in"), ready(&broker, "out")], [["3"], ["committed"]]);
}

#[test]
fn messages_of_a_closed_consumer_follow_their_transaction() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.publish(queue("in"), "m");
    for (number, step, left) in [(1, Rollback, 1), (2, CommitOnePhase, 0)] {
        peer.consume(number, queue("in"));
        let got = dispatches(&mut peer, 1);
        assert_eq!(i64::from(got[0].redelivery_counter), number - 1);
        work(&mut peer, number, "result", &got);
        close_consumer(&mut peer, number, got.last());
        assert_eq!(ready(&broker, "in"), [""; 0]);
        peer.call(peer.transaction(number, step));
        // A requeue through another node has no answer of its own.
        crate::management::eventually(|| (ready(&broker, "in").len() == left).then_some(()));
    }
    assert_eq!(ready(&broker, "out"), ["result"]);
}

#[test]
fn failed_send_or_acknowledgement_rolls_the_whole_transaction_back() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.publish(queue("in"), "m");
    peer.consume(1, queue("in"));
    let got = dispatches(&mut peer, 1);
    work(&mut peer, 1, "result", &got);
    let invalid = Message { transaction_id: Some(peer.transaction_id(1)), ..peer.text(queue("jobs.*"), "m") };
    peer.send(invalid);
    let refusal = peer.refused(peer.transaction(1, CommitOnePhase));
    assert!(refusal.starts_with("javax.jms.TransactionRolledBackException") && refusal.contains("wildcards"));

    peer.ack(&got[0]);
    work(&mut peer, 2, "result", &got);
    assert!(peer.refused(peer.transaction(2, CommitOnePhase)).contains("Unmatched acknowledge"));
    assert!(peer.refused(peer.transaction(3, CommitOnePhase)).contains("has not begun"));
    assert_eq!(ready(&broker, "out"), [""; 0]);
}

#[test]
fn full_queue_rolls_a_commit_back() {
    let broker = start();
    broker.ctl(&["set_policy", "short", "^out$", r#"{"max-length-bytes": 4}"#]);
    let mut peer = guest(&broker);
    peer.publish(queue("out"), "full");
    peer.publish(queue("in"), "m");
    peer.consume(1, queue("in"));
    let got = dispatches(&mut peer, 1);
    work(&mut peer, 1, "result", &got);
    let refusal = peer.refused(peer.transaction(1, CommitOnePhase));
    assert!(refusal.starts_with("javax.jms.TransactionRolledBackException"), "{refusal}");
    peer.close();
    assert_eq!([ready(&broker, "in"), ready(&broker, "out")], [["m"], ["full"]]);
}
