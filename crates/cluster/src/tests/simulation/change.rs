//! What a leader proposes, and its records. All state of a simulated group is notes, whose keys begin with their kind:
//!
//! ```text
//! "entry":                | position u64, counting the group's changes from 1 | number of the proposal u64 | padding |
//! "l" | a mark's key:     the mark's value
//! "n" | queue u8:         | next number u64 |
//! "m" | queue u8 | u64:   | message | when it entered i64 |, or nothing once it is removed
//! ```

use bytes::{Buf, Bytes};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::QueueRecord;
use posthouse_storage::wal::{EntryBuffer, Group, LogRecord};

use super::publishing::Message;
use crate::lanes::Mark;

/// Fills entries, so that log files change, and shows where in them entries are.
pub(super) const PADDING: u8 = 0xa5;

/// The content of an entry.
#[derive(Clone, Default, Debug)]
pub(super) struct Change {
    pub(super) facts: Vec<Fact>,
    /// The removed messages that had expired.
    pub(super) expired: Vec<(QueueId, Seq)>,
    /// Messages that clients have requeued, which counts as an attempt.
    pub(super) requeued: Vec<(QueueId, Seq)>,
}

/// A note.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Fact {
    Entry {
        position: u64,
        proposal: u64,
        padding: usize,
    },
    Taken(Mark),
    Next(QueueId, Seq),
    /// With the time by the leader's clock.
    Entered(QueueId, Seq, Message, i64),
    Removed(QueueId, Seq),
}

impl Change {
    pub(super) fn is_empty(&self) -> bool {
        self.facts.is_empty() && self.requeued.is_empty()
    }
}

impl Fact {
    pub(super) fn to_note(&self) -> (Vec<u8>, Vec<u8>) {
        let key = |queue: &QueueId, seq: &Seq| [&[b'm', queue.0 as u8][..], &seq.to_le_bytes()].concat();
        match self {
            Self::Entry { position, proposal, padding } => {
                let value = [&position.to_le_bytes()[..], &proposal.to_le_bytes(), &vec![PADDING; *padding]];
                (b"entry".to_vec(), value.concat())
            }
            Self::Taken(mark) => {
                let (key, value) = mark.to_note();
                ([b"l", &key[..]].concat(), value)
            }
            Self::Next(queue, seq) => (vec![b'n', queue.0 as u8], seq.to_le_bytes().to_vec()),
            Self::Entered(queue, seq, message, at) => {
                (key(queue, seq), [&message.bytes()[..], &at.to_le_bytes()].concat())
            }
            Self::Removed(queue, seq) => (key(queue, seq), Vec::new()),
        }
    }

    pub(super) fn of_note(mut key: &[u8], mut value: &[u8]) -> Self {
        match key.get_u8() {
            b'e' => Self::Entry { position: value.get_u64_le(), proposal: value.get_u64_le(), padding: 0 },
            b'l' => Self::Taken(Mark::of_note(key, value).unwrap()),
            b'n' => Self::Next(QueueId(key.get_u8().into()), value.get_u64_le()),
            _ => {
                let (queue, seq) = (QueueId(key.get_u8().into()), key.get_u64_le());
                if value.is_empty() {
                    return Self::Removed(queue, seq);
                }
                let message = Message { publisher: value.get_u32_le(), number: value.get_u32_le() };
                Self::Entered(queue, seq, message, value.get_i64_le())
            }
        }
    }
}

/// The queue that has the notes of a group.
pub(super) fn queue_of(group: u16) -> QueueId {
    QueueId(group.into())
}

/// The records of an entry.
pub(super) fn encode(group: u16, facts: &[Fact]) -> Bytes {
    let buffer = EntryBuffer::default();
    for (key, value) in facts.iter().map(Fact::to_note) {
        buffer.stage().note(queue_of(group), &key, &value);
    }
    buffer.take().map(|(records, _)| records).unwrap_or_default()
}

pub(super) fn decode(records: &[u8]) -> Vec<Fact> {
    let fact = |record| match record {
        LogRecord::Queue { record: QueueRecord::Note { key, value }, .. } => Fact::of_note(&key, &value),
        other => panic!("{other:?} is no note"),
    };
    Group::parse(records).unwrap().records().map(fact).collect()
}
