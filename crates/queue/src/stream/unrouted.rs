//! Messages that were appended to a stream for an exchange, and have yet to reach its other queues.
//!
//! ```text
//! key: kind 13 | the first offset u64    value: the offset after the last u64
//! ```

use std::ops::Range;

use posthouse_model::ids::Seq;

use super::Stream;
use super::table::{KIND_UNROUTED, key_of, numbers_in, value_of};

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Notes that the batch which is added next is to be routed.
    pub fn note_unrouted(&mut self, count: u32) {
        let first = self.next_number();
        let last = self.table.last(KIND_UNROUTED).filter(|(_, [end])| *end == first);
        let begins = last.map_or(first, |(begins, _)| begins);
        self.table.set(&key_of(KIND_UNROUTED, begins), value_of(&[first + Seq::from(count)]));
    }

    /// Returns whether messages are to be routed, on the leader.
    pub fn has_unrouted(&self) -> bool {
        self.table.last::<1>(KIND_UNROUTED).is_some()
    }

    /// Returns those messages, in order.
    pub fn unrouted(&self) -> Vec<Range<Seq>> {
        self.table.numbered(KIND_UNROUTED).into_iter().map(|(first, [end])| first..end).collect()
    }

    /// Notes that all messages below `next` are routed.
    pub fn routed_below(&mut self, next: Seq) {
        for range in self.unrouted().into_iter().take_while(|range| range.start < next) {
            self.table.set(&key_of(KIND_UNROUTED, range.start), Vec::new());
            if range.end > next {
                self.table.set(&key_of(KIND_UNROUTED, next), value_of(&[range.end]));
            }
        }
    }

    /// Returns the number below which messages are safe, decided and routed.
    pub fn compactable_end(&self) -> Seq {
        let mut unrouted = self.table.applied_from(KIND_UNROUTED, 0);
        let first = unrouted.find(|(_, value)| numbers_in(value).is_some_and(|[end]| end > self.floor));
        first.map_or(Seq::MAX, |(first, _)| first).min(self.stable_end())
    }
}
