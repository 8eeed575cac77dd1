//! What a copy remembers of the transactions in a journal after its mark, so that its owner can complete or undo each.
//!
//! The notes of commits are in the pseudo-queues of nodes and groups, with keys that begin with [`COMMIT`]. A copy
//! applies them with the messages. Two of them enclose what a commit changes in one record of the journal.
//!
//! A standby stores events end to end, little-endian:
//!
//! ```text
//! | 1 added, 2 removed u8 | queue u64 | first u64 | last u64 |
//! | 3 ended u8            | queue u64 | first u64 | last u64 | producer u64 | serial u64 |
//! | 4 set, 5 deleted u8   | queue u64 | key length u64 | value length u64 | key | value |
//! ```

use bytes::{Buf, BufMut};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::QueueRecord;
use posthouse_queue::durable::DurableQueue;
use posthouse_queue::notes::{Note, describes_messages};
use posthouse_queue::stream::table::protocol_key;
use posthouse_queue::stream::transactions::Run;

use super::OWN_NOTES;
use crate::segment::Location;
use crate::wal::Enqueue;

/// How the keys of all notes of commits begin.
pub const COMMIT: &[u8] = b"commit";
/// How the key of the empty note before a commit's changes begins. A number of eight bytes follows.
pub const CHANGES_BEGIN: &[u8] = b"commit(";
/// The key of the empty note after them.
pub const CHANGES_END: &[u8] = b"commit)";

/// Events with the journal's positions after their records, in order.
pub type Trace = Vec<(u64, Event)>;

/// Something that a transaction has done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The queue, by its id in the original and without a backlog.
    pub queue: QueueId,
    /// What has happened to it.
    pub change: Change,
}

/// The kinds of events.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// A commit has added the messages from one number to another. The copy has them.
    Added(Seq, Seq),
    /// A commit has removed them. The copy has not.
    Removed(Seq, Seq),
    /// A producer's messages were committed or aborted, also in the copy.
    Ended(Run),
    /// A note of a commit with its first line, or a change of a protocol's table, which the copy has not applied.
    Set(Note),
    /// A note of a commit was deleted. It has the first line of its former value, if there was one.
    Deleted(Note),
}

/// Whether an id is that of a node's or a group's notes.
pub fn is_pseudo_queue(id: QueueId) -> bool {
    id.0 >> 40 == OWN_NOTES.0 >> 40
}

/// Whether a copy applies a record as early as the messages around it.
pub(super) fn goes_with_messages(queue: QueueId, record: &QueueRecord<'_>) -> bool {
    match record {
        QueueRecord::Note { key, .. } if is_pseudo_queue(queue) => key.starts_with(COMMIT),
        _ => describes_messages(record),
    }
}

/// Finds the events of one record of a journal.
#[derive(Default)]
pub(super) struct Tracer {
    pub(super) events: Vec<Event>,
    is_in_commit: bool,
}

impl Tracer {
    pub(super) fn enter(&mut self, entered: &Enqueue<'_>) {
        let Some(further) = entered.count().checked_sub(1).filter(|_| self.is_in_commit) else { return };
        for (queue, first) in entered.targets() {
            self.push(queue, Change::Added(first, first.saturating_add(further.into())));
        }
    }

    /// Takes a change of a queue, before it is applied to the state that `before` returns.
    pub(super) fn change<'a>(
        &mut self,
        queue: QueueId,
        record: &QueueRecord<'_>,
        before: impl FnOnce() -> Option<&'a DurableQueue<Location>>,
    ) {
        let (key, value) = match record {
            QueueRecord::Note { key, value } => (&**key, &**value),
            QueueRecord::Removed(ranges) if self.is_in_commit => {
                return ranges
                    .iter()
                    .for_each(|&(first, last)| self.push(queue, Change::Removed(first, last)));
            }
            _ => return,
        };
        let head = |value: &[u8]| Note {
            key: key.to_vec(),
            value: value.iter().copied().take_while(|byte| *byte != b'\n').collect(),
        };
        let change = match is_pseudo_queue(queue) {
            true if key == CHANGES_END => return self.is_in_commit = false,
            true if !key.starts_with(COMMIT) => None,
            true if value.is_empty() => {
                self.is_in_commit |= key.strip_prefix(CHANGES_BEGIN).is_some_and(|id| id.len() == 8);
                Some(Change::Deleted(head(before().and_then(|it| it.note(key)).unwrap_or_default())))
            }
            true => Some(Change::Set(head(value))),
            false if value.is_empty() && describes_messages(record) => {
                before().and_then(|it| it.open_run(key)).map(Change::Ended)
            }
            false => {
                protocol_key(key).map(|key| Change::Set(Note { key: key.to_vec(), value: value.to_vec() }))
            }
        };
        change.into_iter().for_each(|change| self.push(queue, change));
    }

    fn push(&mut self, queue: QueueId, change: Change) {
        self.events.push(Event { queue: queue.without_backlog(), change });
    }
}

pub(super) fn encode(events: &[Event]) -> Vec<u8> {
    let mut out = Vec::new();
    for Event { queue, change } in events {
        let mut put = |kind: u8, numbers: &[u64]| {
            out.put_u8(kind);
            [queue.0].iter().chain(numbers).for_each(|number| out.put_u64_le(*number));
        };
        match change {
            &Change::Added(first, last) => put(1, &[first, last]),
            &Change::Removed(first, last) => put(2, &[first, last]),
            Change::Ended(run) => put(3, &[run.first, run.last, run.producer, run.serial]),
            Change::Set(Note { key, value }) | Change::Deleted(Note { key, value }) => {
                put(
                    if matches!(change, Change::Set(_)) { 4 } else { 5 },
                    &[key.len() as u64, value.len() as u64],
                );
                out.extend(key.iter().chain(value));
            }
        }
    }
    out
}

pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Event>> {
    let mut events = Vec::new();
    while let Ok(kind) = bytes.try_get_u8() {
        let mut number = || bytes.try_get_u64_le().ok();
        let (queue, first, last) = (QueueId(number()?), number()?, number()?);
        let change = match kind {
            1 => Change::Added(first, last),
            2 => Change::Removed(first, last),
            3 => Change::Ended(Run { first, last, producer: number()?, serial: number()? }),
            4 | 5 => {
                let mut take = |length: u64| Some(bytes.split_off(..usize::try_from(length).ok()?)?.to_vec());
                let note = Note { key: take(first)?, value: take(last)? };
                if kind == 4 { Change::Set(note) } else { Change::Deleted(note) }
            }
            _ => return None,
        };
        events.push(Event { queue, change });
    }
    Some(events)
}

/// Reads what a standby has stored.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    if let Some(events) = decode(input) {
        assert_eq!(decode(&encode(&events)), Some(events));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_events_are_stable() {
        let note = Note { key: b"k".to_vec(), value: b"vv".to_vec() };
        for (change, kind, rest) in [
            (Change::Added(1, 2), 1, ""),
            (Change::Removed(1, 2), 2, ""),
            (
                Change::Ended(Run { first: 1, last: 2, producer: 3, serial: 4 }),
                3,
                "\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0",
            ),
            (Change::Set(note.clone()), 4, "kvv"),
            (Change::Deleted(note), 5, "kvv"),
        ] {
            let events = vec![Event { queue: QueueId(7), change }];
            let bytes = [&[kind][..], &[7, 1, 2].map(u64::to_le_bytes).concat(), rest.as_bytes()].concat();
            assert_eq!(encode(&events), bytes);
            assert_eq!((decode(&bytes), decode(&bytes[..bytes.len() - 1])), (Some(events), None));
        }
    }
}
