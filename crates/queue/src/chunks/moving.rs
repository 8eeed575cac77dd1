//! Tracks the messages that are being moved to another queue, and their size.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;

use crate::chunks::ranges::SeqRanges;
use crate::chunks::{Chunks, Held, Persistence, Settled};

impl<L: Copy> Chunks<L> {
    /// Marks the unsettled messages in `first..=last` as moving. Returns their count.
    pub fn mark_moving(&mut self, first: Seq, last: Seq) -> u64 {
        let before = self.moving.count();
        let mut index = self.index_at_or_after(first);
        while let Some(held) = self.held.get_mut(index).filter(|held| held.first_seq <= last) {
            let mut from = first.saturating_sub(held.first_seq) as u32;
            let to = (last - held.first_seq).min(Seq::from(held.span - 1)) as u32;
            while let Some((run, end)) = held.next_live(from).filter(|&(run, _)| run <= to) {
                let end = end.min(to);
                self.moving.insert(held.first_seq + Seq::from(run), held.first_seq + Seq::from(end));
                if let Some(details) = held.details.as_ref().filter(|_| self.wants_bodies) {
                    self.moving_bytes += details.body_bytes(run, end);
                }
                held.settle(run, end);
                from = end + 1;
            }
            index += 1;
        }
        self.moving.count() - before
    }

    /// Settles the moving messages in `first..=last`, which have arrived, as [`Self::settle`] does.
    pub fn settle_moving(&mut self, first: Seq, last: Seq, released: &mut Vec<L>) -> Settled {
        self.moving_bytes -= self.moving_bytes_within(first, last);
        let count = self.moving.take_within(first, last);
        let mut outcome = Settled { count, persistent: false };
        let mut index = self.index_at_or_after(first);
        while let Some(held) = self.held.get(index).filter(|held| held.first_seq <= last) {
            outcome.persistent |= held.persistence == Persistence::Persistent;
            if held.live == 0 && !self.moving.touches(held.first_seq, held.end_seq() - 1) {
                self.remove(index, released);
            } else {
                index += 1;
            }
        }
        outcome
    }

    /// Returns the messages that are moving.
    pub fn moving(&self) -> &SeqRanges {
        &self.moving
    }

    /// Returns the bytes of their bodies, as far as they are known.
    pub(crate) fn moving_bytes(&self) -> u64 {
        self.moving_bytes
    }

    /// Returns the body bytes of the moving messages in `first..=last`.
    pub(crate) fn moving_bytes_within(&self, first: Seq, last: Seq) -> u64 {
        if !self.wants_bodies {
            return 0;
        }
        self.moving.within(first, last).map(|(first, last)| self.body_bytes(first, last)).sum()
    }

    pub(crate) fn moving_bytes_of(&self, index: usize) -> u64 {
        let held = self.held.get(index);
        held.map_or(0, |held| self.moving_bytes_within(held.first_seq, held.end_seq() - 1))
    }

    /// Returns the bytes of the bodies of `first..=last`, as far as they are known; 0 where the queue has no limit in
    /// bytes.
    pub(crate) fn body_bytes(&self, first: Seq, last: Seq) -> u64 {
        if !self.wants_bodies {
            return 0;
        }
        let mut bytes = 0;
        for held in self.covering(first, last) {
            if let Some(details) = &held.details {
                let from = first.saturating_sub(held.first_seq) as u32;
                bytes += details.body_bytes(from, (last.min(held.end_seq() - 1) - held.first_seq) as u32);
            }
        }
        bytes
    }

    /// Returns the permanently settled messages of a chunk, for recovery; `None` if there are none.
    pub fn permanently_settled(&self, held: &Held<L>) -> Option<SeqBitmap> {
        held.settled_except(&self.moving)
    }
}
