//! A node's publishers and their confirms.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::record::Record;

use super::random::Random;
use crate::lanes::{Answer, Messages, Refused};

/// A message: its publisher, and a number that grows with each message of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Message {
    pub(super) publisher: u32,
    pub(super) number: u32,
}

/// All published messages.
#[derive(Default, Debug)]
pub(super) struct Published {
    pushes: Vec<Push>,
    /// The next number of each publisher.
    next: BTreeMap<u32, u32>,
}

#[derive(Debug)]
struct Push {
    messages: Vec<Message>,
    queues: Arc<[QueueId]>,
    /// The refused messages; `None` until there is an answer.
    refused: Option<Refused>,
    /// Whether the publisher's node has died since.
    is_orphan: bool,
}

impl Published {
    /// Some messages of one of a node's publishers, and their ticket.
    pub(super) fn publish(&mut self, node: usize, boot: u32, random: &mut Random) -> (Messages, usize) {
        let publisher = (boot << 8) + (node << 4) as u32 + random.below(2) as u32;
        let next = self.next.entry(publisher).or_default();
        let (mut builder, mut messages) = (ChunkBuilder::default(), Vec::new());
        for _ in 0..=random.below(4) {
            let message = Message { publisher, number: *next };
            *next += 1;
            builder.push(0, 0, b"\0\x01q", b"h", &message.bytes());
            messages.push(message);
        }
        let first = random.below(2) as u64;
        let queues: Arc<[QueueId]> = (first..=first + random.below(2) as u64).map(QueueId).collect();
        self.pushes.push(Push { messages, queues: queues.clone(), refused: None, is_orphan: false });
        (Messages::of_chunk(queues, false, Arc::new(builder.finish())), self.pushes.len() - 1)
    }

    /// Records the answer to a publish.
    pub(super) fn answer(&mut self, Answer { ticket, refused, .. }: Answer<usize>) {
        let before = self.pushes[ticket].refused.replace(refused);
        assert_eq!(before, None, "messages are answered once");
    }

    /// A node has died, and its publishers with it.
    pub(super) fn orphan(&mut self, node: usize) {
        for push in &mut self.pushes {
            push.is_orphan |= push.messages[0].publisher >> 4 & 15 == node as u32;
        }
    }

    /// Whether all publishers that live have their answers.
    pub(super) fn is_answered(&self) -> bool {
        self.pushes.iter().all(|push| push.is_orphan || push.refused.is_some())
    }

    /// Checks the publishers' answers against the messages that entered each queue, in order.
    pub(super) fn check(&self, entered: &BTreeMap<QueueId, Vec<Message>>) {
        let mut sets = BTreeMap::new();
        for (queue, messages) in entered {
            let mut last = BTreeMap::new();
            for message in messages {
                let before = last.insert(message.publisher, message.number);
                assert!(before < Some(message.number), "{message:?} entered {queue} after {before:?}");
            }
            sets.insert(*queue, messages.iter().copied().collect::<BTreeSet<_>>());
        }
        for push in &self.pushes {
            let Some(refused) = &push.refused else {
                assert!(push.is_orphan, "{push:?} has no answer");
                continue;
            };
            let refused: BTreeSet<u32> = refused.positions().collect();
            for (position, message) in (0..).zip(&push.messages) {
                for queue in &*push.queues {
                    let is_there = sets.get(queue).is_some_and(|messages| messages.contains(message));
                    assert_eq!(is_there, !refused.contains(&position), "{message:?} of {push:?} in {queue}");
                }
            }
        }
    }
}

impl Message {
    pub(super) fn bytes(self) -> Vec<u8> {
        [self.publisher.to_le_bytes(), self.number.to_le_bytes()].concat()
    }

    pub(super) fn of(record: &Record<'_>) -> Self {
        let numbers = record.body().as_chunks::<4>().0;
        Self { publisher: u32::from_le_bytes(numbers[0]), number: u32::from_le_bytes(numbers[1]) }
    }
}
