//! The deduplication window: recently seen values, which identify duplicates after the original message is removed.
//!
//! A value is remembered from the arrival of its message, for a limited time or for ever, until newer values evict it.
//! It is stored as a 128-bit hash and takes about 100 bytes of memory.
//!
//! A value goes through up to three states. While its message is *in flight*, it is unknown whether the message will be
//! accepted, so a duplicate cannot be answered either. Once the message is accepted, the value is *here*. If the
//! message is logged, the value is *logged*: it is in the same log record as the message ([`DeduplicationWindow::log`])
//! and in every checkpoint ([`DeduplicationWindow::notes`]). A checkpoint never contains a value whose message the log
//! may still lose.

pub mod shared;

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use posthouse_model::exchange::arguments::WindowLimits;
use posthouse_model::ids::Lsn;

use crate::chunks::times::NEVER_MS;
use crate::notes::{KeptValue, Note, VALUE_BYTES};
use crate::topology::duplicate_marks::DuplicateMark;
use shared::Through;

/// Stale entries are purged from the order once they outnumber the live ones and exceed this count.
const GONE_MAX: usize = 64;

/// Values per note in a checkpoint.
const VALUES_PER_NOTE: usize = 4096;

/// Values that were seen within a window.
#[derive(Clone, Debug, Default)]
pub struct DeduplicationWindow {
    by_value: HashMap<u128, Entry, RandomState>,
    /// The values in stamp order; an entry is stale if its value was removed or has a newer stamp.
    order: VecDeque<(u128, Stamp)>,
    next_stamp: Stamp,
    /// Logged batches that may not be durable yet, oldest first: the first stamp of each, and the log position after
    /// it, which is [`Lsn::MAX`] until it is known.
    unproven: VecDeque<(Stamp, Lsn)>,
}

/// Distinguishes repeated arrivals of the same value.
pub type Stamp = u64;

#[derive(Clone, Copy, Debug)]
struct Entry {
    until_ms: u64,
    stamp: Stamp,
    state: State,
    through: Through,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    OnItsWay,
    Here,
    Logged,
}

impl DeduplicationWindow {
    /// Registers an arriving message. Returns `None` for a duplicate, else the stamp with which to report the outcome:
    /// [`Self::forget`], [`Self::arrived`] or [`Self::log`].
    pub fn enter(&mut self, message: DuplicateMark, window: WindowLimits, now_ms: u64) -> Option<Stamp> {
        if self.is_known(message.value, now_ms) {
            return None;
        }
        let ttl_ms = message.ttl_ms.or(window.ttl_ms);
        let until_ms = ttl_ms.map_or(NEVER_MS, |ttl_ms| now_ms.saturating_add(ttl_ms));
        let stamp = self.stamp(message.value);
        self.by_value.insert(
            message.value,
            Entry { until_ms, stamp, state: State::OnItsWay, through: Through::ThisNode },
        );
        self.forget_excess(window.size, now_ms);
        Some(stamp)
    }

    /// Returns whether a value was seen and is remembered.
    pub fn is_known(&self, value: u128, now_ms: u64) -> bool {
        self.by_value.get(&value).is_some_and(|entry| entry.until_ms > now_ms)
    }

    /// Returns the stamp of the in-flight message with this value, if there is one.
    pub fn in_flight_stamp(&self, value: u128) -> Option<Stamp> {
        let entry = self.by_value.get(&value).filter(|entry| entry.state == State::OnItsWay)?;
        Some(entry.stamp)
    }

    /// Forgets the message with this stamp, as if it had never arrived.
    pub fn forget(&mut self, value: u128, stamp: Stamp) {
        if self.entry(value, stamp).is_some() {
            self.by_value.remove(&value);
        }
    }

    /// Marks the message with this stamp as accepted.
    pub fn arrived(&mut self, value: u128, stamp: Stamp) {
        if let Some(entry) = self.entry(value, stamp) {
            entry.state = State::Here;
        }
    }

    /// Marks the messages with these stamps as accepted and about to be logged. Returns the note to log in the same
    /// record, if any. [`Self::logged`] must follow.
    pub fn log(&mut self, arrived: impl IntoIterator<Item = (u128, Stamp)>) -> Option<Note> {
        let first = self.next_stamp;
        let mut kept = Vec::new();
        for (value, stamp) in arrived {
            if self.entry(value, stamp).is_none() {
                continue;
            }
            // Stamps must follow the order of the log.
            let stamp = self.stamp(value);
            if let Some(entry) = self.by_value.get_mut(&value) {
                (entry.stamp, entry.state) = (stamp, State::Logged);
                kept.push(KeptValue { stamp, value, until_ms: entry.until_ms });
            }
        }
        if kept.is_empty() {
            return None;
        }
        self.unproven.push_back((first, Lsn::MAX));
        self.clear_order();
        Some(Note::new_values(&kept))
    }

    /// Records that the last notes of [`Self::log`] end at log position `until`, and that the log is durable up to
    /// `durable`.
    pub fn logged(&mut self, until: Lsn, durable: Lsn) {
        for (_, last) in self.unproven.iter_mut().rev().take_while(|(_, last)| *last == Lsn::MAX) {
            *last = until;
        }
        while self.unproven.pop_front_if(|(_, until)| *until <= durable).is_some() {}
    }

    /// Records that the queue's replication group has committed the oldest pending note of [`Self::log`].
    pub(crate) fn note_committed(&mut self) {
        self.unproven.pop_front();
    }

    /// Returns the notes for a checkpoint when the log is on disk up to `durable`.
    pub fn notes(&self, durable: Lsn, now_ms: u64) -> Vec<Note> {
        self.notes_from(&mut 0, usize::MAX, durable, now_ms)
    }

    /// Returns such notes from the stamp `next` on, until they reach `bytes`, and advances the stamp.
    pub(crate) fn notes_from(&self, next: &mut Stamp, bytes: usize, durable: Lsn, now_ms: u64) -> Vec<Note> {
        let end = self.proven_below(durable);
        // No binary search: a leader that was restarted may use the stamps of expired values again.
        let skipped = self.order.iter().rposition(|(_, stamp)| stamp < next).map_or(0, |at| at + 1);
        let kept: Vec<KeptValue> = self
            .order
            .range(skipped..)
            .take_while(|(_, stamp)| *stamp < end)
            .filter_map(|&(value, stamp)| {
                let entry = self.by_value.get(&value).filter(|entry| entry.stamp == stamp)?;
                let is_persisted = entry.state == State::Logged && entry.until_ms > now_ms;
                is_persisted.then_some(KeptValue { stamp, value, until_ms: entry.until_ms })
            })
            .take(bytes.div_ceil(VALUE_BYTES))
            .collect();
        *next = kept.last().map_or(*next, |last| last.stamp + 1);
        kept.chunks(VALUES_PER_NOTE).map(Note::kept_values).collect()
    }

    fn proven_below(&self, durable: Lsn) -> Stamp {
        self.unproven.iter().find(|(_, until)| *until > durable).map_or(Stamp::MAX, |(first, _)| *first)
    }

    /// Forgets the values that are not committed, when its queue ceases to lead.
    pub(crate) fn follow(&mut self) {
        let end = self.proven_below(0);
        self.unproven.clear();
        self.by_value.retain(|_, entry| entry.state == State::Logged && entry.stamp < end);
        // The next leader may use their stamps.
        while self.order.back().copied().is_some_and(|(value, stamp)| self.entry(value, stamp).is_none()) {
            self.order.pop_back();
        }
    }

    /// Restores the values from the notes of the log and of a checkpoint. Returns the number of notes of an unknown
    /// form. Must be called first.
    pub fn remember<'a>(
        &mut self,
        notes: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        window: WindowLimits,
        now_ms: u64,
    ) -> usize {
        let (mut kept, mut new, mut unknown) = (Vec::new(), Vec::new(), 0);
        for (key, value) in notes {
            match Note::read_values(key, value) {
                Some((true, values)) => new.extend(values),
                Some((false, values)) => kept.extend(values),
                None => unknown += 1,
            }
        }
        self.restore_values(kept, new, window, now_ms);
        unknown
    }

    /// Takes the values of a checkpoint, and the `new` ones of the log.
    fn restore_values(
        &mut self,
        mut kept: Vec<KeptValue>,
        mut new: Vec<KeptValue>,
        window: WindowLimits,
        now_ms: u64,
    ) {
        kept.sort_unstable_by_key(|value| value.stamp);
        // Values older than the checkpoint's last one that it does not contain were evicted.
        let from = kept.last().map_or(0, |last| last.stamp + 1);
        new.retain(|value| value.stamp >= from);
        new.sort_unstable_by_key(|value| value.stamp);
        for KeptValue { stamp, value, until_ms } in kept.into_iter().chain(new) {
            let entry = Entry { until_ms, stamp, state: State::Logged, through: Through::AnyNode };
            // The copy of a moving queue may get a value again.
            if self.by_value.insert(value, entry).is_none_or(|known| known.stamp != stamp) {
                self.order.push_back((value, stamp));
            }
            self.next_stamp = self.next_stamp.max(stamp + 1);
            self.forget_excess(window.size, now_ms);
        }
    }

    /// Evicts the oldest values beyond `size`, which was not known during recovery.
    pub fn limit(&mut self, size: usize) {
        self.forget_excess(size, 0);
    }

    /// Evicts the oldest values as far as they have expired, and frees the memory of a window that is mostly empty.
    pub fn expire(&mut self, now_ms: u64) {
        self.forget_excess(usize::MAX, now_ms);
        if self.order.len() <= self.order.capacity() / 8 {
            self.by_value.shrink_to_fit();
            self.order.shrink_to_fit();
        }
    }

    /// Returns how many values are remembered.
    pub fn len(&self) -> usize {
        self.by_value.len()
    }

    /// Returns whether the window is empty.
    pub fn is_empty(&self) -> bool {
        self.by_value.is_empty()
    }

    /// Returns their memory use in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.by_value.capacity() * (size_of::<(u128, Entry)>() + 1)
            + self.order.capacity() * size_of::<(u128, Stamp)>()
            + self.unproven.capacity() * size_of::<(Stamp, Lsn)>()
    }

    fn entry(&mut self, value: u128, stamp: Stamp) -> Option<&mut Entry> {
        self.by_value.get_mut(&value).filter(|entry| entry.stamp == stamp)
    }

    /// Assigns the next stamp to this value.
    fn stamp(&mut self, value: u128) -> Stamp {
        let stamp = self.next_stamp;
        self.next_stamp += 1;
        self.order.push_back((value, stamp));
        stamp
    }

    /// Evicts the oldest values that have expired or exceed `size`.
    fn forget_excess(&mut self, size: usize, now_ms: u64) {
        while let Some(&(value, stamp)) = self.order.front() {
            let current = self.by_value.get(&value).filter(|entry| entry.stamp == stamp);
            if current.is_some_and(|entry| entry.until_ms > now_ms && self.by_value.len() <= size) {
                break;
            }
            if current.is_some() {
                self.by_value.remove(&value);
            }
            self.order.pop_front();
        }
        self.clear_order();
    }

    fn clear_order(&mut self) {
        if self.order.len() > GONE_MAX + 2 * self.by_value.len() {
            // One long-lived value would otherwise pin all stale entries behind it.
            let by_value = &self.by_value;
            self.order
                .retain(|(value, stamp)| by_value.get(value).is_some_and(|entry| entry.stamp == *stamp));
        }
    }
}

#[cfg(test)]
mod tests;
