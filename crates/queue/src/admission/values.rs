//! The values of the messages in a queue, by which their duplicates are found.
//!
//! Values are kept as hashes of 128 bits: a message is mistaken for a duplicate once in 10^20 times among a billion.

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::record::Record;

use crate::header_value;

/// The header that identifies duplicates.
const HEADER: &[u8] = b"x-deduplication-header";

/// Entries of removed messages are purged once they outnumber the live ones and exceed this count.
const GONE_MAX: usize = 64;

/// The values of the messages in a queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Values {
    /// The message that has each value.
    seqs: HashMap<u128, Seq, RandomState>,
    /// By priority, the value of each message that has one, in order; none for those that are gone.
    lines: Vec<VecDeque<(Seq, Option<u128>)>>,
    /// Duplicates that have not been dropped yet.
    pub(crate) duplicates: Vec<Seq>,
}

impl Values {
    /// Notes messages that come after all others of their priority.
    pub(crate) fn enter_all<'a>(&mut self, records: impl Iterator<Item = (Seq, Record<'a>)>) {
        records.for_each(|(seq, record)| self.enter(seq, &record));
    }

    /// Notes a message that comes after all others of its priority; it is a duplicate if its value is there already.
    fn enter(&mut self, seq: Seq, record: &Record<'_>) {
        let Some(value) = header_value::find(record, HEADER).and_then(header_value::hash) else { return };
        match self.seqs.entry(value) {
            Entry::Occupied(_) => self.duplicates.push(seq),
            Entry::Vacant(entry) => {
                entry.insert(seq);
                let backlog = usize::from(backlog_of(seq));
                if self.lines.len() <= backlog {
                    self.lines.resize_with(backlog + 1, VecDeque::new);
                }
                self.lines[backlog].push_back((seq, Some(value)));
            }
        }
    }

    /// Returns whether a message with that value is in the queue.
    pub(crate) fn has(&self, value: u128) -> bool {
        self.seqs.contains_key(&value)
    }

    /// Forgets the messages `first..=last`, which are of one priority and gone.
    pub(crate) fn forget(&mut self, first: Seq, last: Seq) {
        let Some(values) = self.lines.get_mut(usize::from(backlog_of(first))) else { return };
        let from = values.partition_point(|(seq, _)| *seq < first);
        for (_, value) in values.range_mut(from..).take_while(|(seq, _)| *seq <= last) {
            if let Some(value) = value.take() {
                self.seqs.remove(&value);
            }
        }
        while values.front().is_some_and(|(_, value)| value.is_none()) {
            values.pop_front();
        }
        if values.len() > GONE_MAX + 2 * self.seqs.len() {
            // One long-lived message would otherwise pin all stale entries.
            values.retain(|(_, value)| value.is_some());
            values.shrink_to(2 * self.seqs.len());
            self.seqs.shrink_to(2 * self.seqs.len());
        }
    }

    /// Returns their memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let in_lines: usize = self.lines.iter().map(VecDeque::capacity).sum();
        self.seqs.capacity() * (size_of::<(u128, Seq)>() + 1)
            + in_lines * size_of::<(Seq, Option<u128>)>()
            + self.lines.capacity() * size_of::<VecDeque<(Seq, Option<u128>)>>()
    }
}
