//! The values of the messages in a queue, by which their duplicates are found.
//!
//! Values are kept as hashes of 128 bits: a message is mistaken for a duplicate once in 10^20 times among a billion.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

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
    /// Present in a follower that learns its values before it leads.
    ahead: Option<Ahead>,
}

#[derive(Clone, Debug, Default)]
struct Ahead {
    /// By priority, the first message that is not learned.
    next: BTreeMap<u8, Seq>,
    /// Messages whose values others had. The removals of those may be yet to come.
    contested: BTreeMap<Seq, u128>,
}

impl Values {
    /// Creates those of a follower, which has no duplicates until [`Self::lead`].
    pub(crate) fn of_follower() -> Self {
        Self { ahead: Some(Ahead::default()), ..Self::default() }
    }

    /// Returns the number below which a follower has learned the messages of a priority.
    pub(crate) fn learned_below(&self, backlog: u8) -> Seq {
        self.ahead.as_ref().and_then(|ahead| ahead.next.get(&backlog).copied()).unwrap_or(0)
    }

    /// Notes the next messages of a priority that are in the queue already. They reach up to `end`.
    pub(crate) fn learn<'a>(&mut self, records: impl Iterator<Item = (Seq, Record<'a>)>, end: Seq) {
        let from = self.learned_below(backlog_of(end));
        records.filter(|(seq, _)| *seq >= from).for_each(|(seq, record)| self.enter(seq, &record));
        if let Some(ahead) = &mut self.ahead {
            ahead.next.insert(backlog_of(end), end.max(from));
        }
    }

    /// Gives each value that a follower has learned to its first message of the highest priority. Returns the others.
    pub(crate) fn lead(&mut self) -> Vec<Seq> {
        let contested = self.ahead.take().unwrap_or_default().contested;
        let duplicates = contested.into_iter().filter_map(|(seq, value)| {
            let other = self.seqs.insert(value, seq)?;
            let rank = |seq| (Reverse(backlog_of(seq)), seq);
            let (first, second) = if rank(seq) < rank(other) { (seq, other) } else { (other, seq) };
            self.seqs.insert(value, first);
            Some(second)
        });
        duplicates.collect()
    }

    /// Notes messages that come after all others of their priority.
    pub(crate) fn enter_all<'a>(&mut self, records: impl Iterator<Item = (Seq, Record<'a>)>) {
        if self.ahead.is_none() {
            records.for_each(|(seq, record)| self.enter(seq, &record));
        }
    }

    /// Notes a message that comes after all others of its priority; it is a duplicate if its value is there already.
    fn enter(&mut self, seq: Seq, record: &Record<'_>) {
        let Some(value) = header_value::find(record, HEADER).and_then(header_value::hash) else { return };
        match (self.seqs.entry(value), &mut self.ahead) {
            (Entry::Occupied(_), None) => return self.duplicates.push(seq),
            (Entry::Occupied(_), Some(ahead)) => _ = ahead.contested.insert(seq, value),
            (Entry::Vacant(entry), _) => _ = entry.insert(seq),
        }
        let backlog = usize::from(backlog_of(seq));
        if self.lines.len() <= backlog {
            self.lines.resize_with(backlog + 1, VecDeque::new);
        }
        self.lines[backlog].push_back((seq, Some(value)));
    }

    /// Returns whether a message with that value is in the queue.
    pub(crate) fn has(&self, value: u128) -> bool {
        self.seqs.contains_key(&value)
    }

    #[cfg(test)]
    pub(crate) fn holders(&self) -> BTreeMap<u128, Seq> {
        self.seqs.iter().map(|(value, seq)| (*value, *seq)).collect()
    }

    /// Forgets the messages `first..=last`, which are of one priority and gone.
    pub(crate) fn forget(&mut self, first: Seq, last: Seq) {
        let Some(values) = self.lines.get_mut(usize::from(backlog_of(first))) else { return };
        let from = values.partition_point(|(seq, _)| *seq < first);
        for (seq, value) in values.range_mut(from..).take_while(|(seq, _)| *seq <= last) {
            if let Some(value) = value.take()
                && let Entry::Occupied(entry) = self.seqs.entry(value)
                && entry.get() == seq
            {
                entry.remove();
            }
        }
        while values.front().is_some_and(|(_, value)| value.is_none()) {
            values.pop_front();
        }
        let contested = self.ahead.as_mut().map_or(0, |ahead| {
            ahead.contested.extract_if(first..=last, |_, _| true).for_each(drop);
            ahead.contested.len()
        });
        if values.len() > GONE_MAX + 2 * (self.seqs.len() + contested) {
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
            + self.ahead.as_ref().map_or(0, |ahead| 2 * ahead.contested.len() * size_of::<(Seq, u128)>())
            + in_lines * size_of::<(Seq, Option<u128>)>()
            + self.lines.capacity() * size_of::<VecDeque<(Seq, Option<u128>)>>()
    }
}
