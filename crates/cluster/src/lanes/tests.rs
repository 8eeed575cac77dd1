//! A sender and a receiver side by side.

use posthouse_model::message::chunk::{ChunkBuilder, Records};

use super::*;
use crate::link::Frame;

const NODE: u64 = 7;
const QUEUE: QueueId = QueueId(1);

/// Messages with bodies of so many bytes.
fn messages(count: u32, body_bytes: usize) -> Messages {
    let mut builder = ChunkBuilder::default();
    (0..count).for_each(|_| builder.push(0, 0, b"\0\x01q", b"h", &vec![7; body_bytes]));
    Messages::of_chunk([QUEUE].into(), false, Arc::new(builder.finish()))
}

/// A leader, and a lane that it has welcomed.
fn connected() -> (Receiver, Sender<u32>) {
    let (mut receiver, mut sender) = (Receiver::default(), Sender::new());
    receiver.lead(1);
    assert_eq!(greet(&mut receiver, &mut sender), Ok(vec![]));
    (receiver, sender)
}

fn greet(receiver: &mut Receiver, sender: &mut Sender<u32>) -> Result<Vec<Answer<u32>>, LaneError> {
    let mut answers = Vec::new();
    let welcome = receiver.welcome(NODE, 1).unwrap();
    sender.welcome(welcome, &mut answers).map(|is_used| {
        assert!(is_used);
        answers
    })
}

/// Takes and applies all that the lane sends, and refuses the first message of each batch.
fn serve(receiver: &mut Receiver, sender: &mut Sender<u32>) -> u32 {
    let mut batches = 0;
    while let Some(batch) = sender.next_batch() {
        let turn = receiver.take(NODE, &batch).unwrap().unwrap();
        receiver.apply(&turn.mark([0].into_iter().collect()));
        batches += 1;
    }
    batches
}

fn answer(receiver: &mut Receiver, sender: &mut Sender<u32>) -> Vec<(u32, Vec<u32>)> {
    let mut answers = Vec::new();
    for (node, answer) in receiver.answers() {
        assert_eq!(node, NODE);
        sender.answer(answer, &mut answers).unwrap();
    }
    answers
        .into_iter()
        .map(|Answer { ticket, refused, .. }| (ticket, refused.positions().collect()))
        .collect()
}

#[test]
fn messages_of_several_publishers_share_a_batch() {
    let (mut receiver, mut sender) = connected();
    sender.push(messages(2, 10), 1);
    sender.push(messages(3, 10), 2);
    assert_eq!(serve(&mut receiver, &mut sender), 1);
    assert_eq!(answer(&mut receiver, &mut sender), [(1, vec![0]), (2, vec![])]);
    assert_eq!((receiver.answers(), sender.next_batch()), (vec![], None));
}

#[test]
fn restarted_node_gets_unanswered_messages_as_redelivered_unless_it_has_said_goodbye() {
    for is_orderly in [false, true] {
        let (receiver, mut sender) = connected();
        sender.push(messages(1, 1), 1);
        sender.next_batch().unwrap();
        sender.push(messages(1, 2), 2);
        for (_, last) in receiver.last_answers().filter(|_| is_orderly) {
            sender.answer(last, &mut Vec::new()).unwrap();
        }
        assert_eq!(sender.is_connected(), !is_orderly);

        let (mut receiver, mut arrived) = (Receiver::default(), Vec::new());
        receiver.lead(2);
        sender.mark_forgotten(Epoch { term: 2, connection: 1 });
        assert_eq!(greet(&mut receiver, &mut sender), Ok(vec![]));
        while let Some(batch) = sender.next_batch() {
            receiver.take(NODE, &batch).unwrap().unwrap();
            let records = batch.parts.iter().flat_map(|part| Records::new(&part.records));
            arrived.extend(records.map(|record| (record.body().len(), record.redelivered())));
        }
        assert_eq!(arrived, [(1, !is_orderly), (2, false)]);
    }
}

#[test]
fn lane_is_full_until_messages_are_answered() {
    let (mut receiver, mut sender) = connected();
    let mut pushed = 0;
    while !sender.is_full() {
        sender.push(messages(1, 300 << 10), pushed);
        pushed += 1;
    }
    assert_eq!(pushed, 55, "16 MiB");
    assert_eq!(serve(&mut receiver, &mut sender), 19, "three fit into 1 MiB");
    assert!(sender.is_full());
    assert_eq!(answer(&mut receiver, &mut sender).len(), 55);
    assert!(!sender.is_full());
}

#[test]
fn no_more_batches_are_sent_than_replicas_remember() {
    let (mut receiver, mut sender) = connected();
    let mut batches = 0;
    for ticket in 0..100 {
        sender.push(messages(1, 10), ticket);
        batches += serve(&mut receiver, &mut sender);
    }
    assert_eq!(batches, 64);
    // The next leader knows what was refused of all of them.
    receiver.lead(2);
    let answers = greet(&mut receiver, &mut sender).unwrap();
    assert_eq!(answers.len(), 64);
    assert!(answers.iter().all(|answer| !answer.refused.is_empty()));
    assert_eq!(serve(&mut receiver, &mut sender), 1, "the rest is one batch");
}

#[test]
fn throttled_queues_are_reported() {
    let (mut receiver, mut sender) = connected();
    receiver.press(NODE, QUEUE);
    assert_eq!(answer(&mut receiver, &mut sender), []);
    assert!(sender.is_throttling(QUEUE));
    // Throttling carries over to the next connection, and answers from the old connection are stale.
    receiver.press(NODE, QueueId(2));
    let (_, late) = receiver.answers().remove(0);
    receiver.relieve(QueueId(2));
    greet(&mut receiver, &mut sender).unwrap();
    assert_eq!(sender.answer(late, &mut Vec::new()), Ok(()));
    assert!(!sender.is_throttling(QueueId(2)));
    assert!(sender.is_throttling(QUEUE));
    receiver.relieve(QUEUE);
    assert_eq!(answer(&mut receiver, &mut sender), []);
    assert!(!sender.is_throttling(QUEUE));
}

#[test]
fn group_restored_from_an_old_replica_resumes_after_answered_batches() {
    let (mut receiver, mut sender) = connected();
    let before = Receiver::new(receiver.taken().clone());
    sender.push(messages(1, 10), 1);
    serve(&mut receiver, &mut sender);
    assert_eq!(answer(&mut receiver, &mut sender).len(), 1);
    sender.push(messages(1, 10), 2);
    assert_eq!(sender.next_batch().unwrap().number, 2);
    receiver = before;
    receiver.lead(2);
    assert_eq!(greet(&mut receiver, &mut sender), Ok(vec![]));
    assert_eq!(serve(&mut receiver, &mut sender), 1);
    assert_eq!(answer(&mut receiver, &mut sender), [(2, vec![0])]);
}

#[test]
fn protocol_violations_are_reported() {
    let (mut receiver, mut sender) = connected();
    sender.push(messages(1, 10), 1);
    let batch = sender.next_batch().unwrap();
    let later = Batch { number: 3, ..batch.clone() };
    assert_eq!(receiver.take(NODE, &later), Err(LaneError::OutOfOrder { expected: 1, got: 3 }));
    let turn = receiver.take(NODE, &batch).unwrap().unwrap();
    assert_eq!(receiver.take(NODE, &batch), Err(LaneError::OutOfOrder { expected: 2, got: 1 }));
    receiver.apply(&turn.mark(Refused::default()));
    // A node with a copy of the data directory does not know what the other one has sent.
    let error = greet(&mut receiver, &mut Sender::new()).unwrap_err();
    assert_eq!(error.to_string(), "the group has taken batch 1 of the lane, expected at most 0");
    // An older process of the node is not welcome.
    assert!(receiver.welcome(NODE, 2).is_some() && receiver.welcome(NODE, 1).is_none());
}

#[test]
fn chunks_are_not_copied() {
    let mut builder = ChunkBuilder::default();
    builder.push(0, 0, b"\0\x01q", b"h", &[7; 1000]);
    let chunk = Arc::new(builder.finish());
    let messages = Messages::of_chunk([QUEUE].into(), false, chunk.clone());
    let epoch = Epoch { term: 1, connection: 1 };
    let batch = LaneFrame::Batch(Batch { epoch, number: 1, oldest: 1, parts: vec![messages] });
    let Frame { rest, .. } = batch.encode(1);
    assert_eq!(rest[0].as_ptr(), chunk.bytes().as_ptr());
    drop((batch, rest));
    assert_eq!(Arc::strong_count(&chunk), 1);
}
