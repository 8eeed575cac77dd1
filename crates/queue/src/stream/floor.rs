//! Removes the oldest messages of a stream, up to any number. A block stays until all of its messages are removed.

use posthouse_model::ids::Seq;

use super::Stream;
use super::retention::Expiring;

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Removes the messages below `floor`, which is at most the next number, and returns the inclusive range whose
    /// removal the caller must log. A replicated stream removes them when that record is committed.
    pub fn remove_first(&mut self, floor: Seq, wakes: &mut Vec<W>) -> Option<(Seq, Seq)> {
        if !self.is_replicated() && floor > self.floor {
            self.remove_below(floor, wakes);
        }
        // From 0, because a stream without replicas has not logged what retention has removed.
        floor.checked_sub(1).map(|last| (0, last))
    }

    /// Returns the messages that retention removes next. A tiered stream has none, because its local limits are meant
    /// to bound the disk.
    pub fn expiring(&self, now_ms: u64) -> Option<Expiring> {
        self.retention.expiring(now_ms).filter(|_| self.settings.local_limits().is_none())
    }

    pub(super) fn remove_below(&mut self, floor: Seq, wakes: &mut Vec<W>) {
        self.floor = floor;
        self.cache.unpacked.forget(0..floor);
        self.drop_blocks(wakes);
        self.resume_tiered(wakes);
    }

    /// Frees what this replica has of removed and tiered messages.
    pub(crate) fn drop_blocks(&mut self, wakes: &mut Vec<W>) {
        let floor = self.local_floor();
        self.retention.remove_below(floor);
        self.blocks.truncate_below(floor);
        if self.window.first_seq() < floor {
            self.window.close_tail();
        }
        // A block around the floor that is still to be written needs all of its messages.
        self.window.evict(self.blocks.evictable_below().min(floor), 0);
        self.recount_first_segment();
        let blocks = &self.blocks;
        self.cache.forget(|first_seq| blocks.find(first_seq).is_none());
        self.ahead.retain(|first_seq| blocks.find(*first_seq).is_some());
        let gone = |claim: Option<Seq>| claim.is_some_and(|first_seq| blocks.find(first_seq).is_none());
        let freed: Vec<_> =
            self.readers.iter().filter(|(_, reader)| gone(reader.claim)).map(|(id, _)| *id).collect();
        for id in freed {
            self.resume(id, wakes);
        }
        // Readers may have waited for the cache.
        self.has_work |= !self.waiting.is_empty();
    }

    /// Lets a block of a compressed stream count for the bytes that it takes at `location`, as a restart would.
    pub fn count_as_stored(&mut self, first_seq: Seq, location: L, bytes: u32)
    where
        L: PartialEq,
    {
        if (self.has_compressed || self.settings.topic.compression.compresses())
            && let Some((end, before)) = self.blocks.resize(first_seq, location, bytes)
            && (first_seq < self.local_floor()
                || !self.retention.resize((first_seq, end), before.into(), bytes.into()))
        {
            self.recount((first_seq, end));
        }
    }

    /// Corrects the size of the oldest segment, if the floor is inside it.
    pub(super) fn recount_first_segment(&mut self) {
        if let Some(first_seq) =
            self.retention.first_seq().filter(|first_seq| *first_seq < self.local_floor())
        {
            self.recount((first_seq, first_seq + 1));
        }
    }

    /// Sets the sizes of the segments with these numbers anew. The messages of one block count as equally large.
    pub(super) fn recount(&mut self, numbers: (Seq, Seq)) {
        self.window.close_tail();
        let (blocks, window, floor) = (&self.blocks, &self.window, self.local_floor());
        let after_blocks = blocks.end_seq();
        self.retention.recount(numbers, |from, to| {
            let from = from.max(floor);
            let stored = blocks.from(from).map(|it| (it.first_seq, it.end_seq(), u64::from(it.bytes)));
            let recent = window.from(from.max(after_blocks));
            let recent = recent.map(|it| (it.first_seq, it.end_seq(), it.chunk.bytes().len() as u64));
            let share = |(first, end, bytes): (Seq, Seq, u64)| {
                // Rounded so that the parts of a block add up.
                let below = |seq: Seq| bytes * (seq.clamp(first, end) - first) / (end - first);
                below(to).saturating_sub(below(from))
            };
            stored.chain(recent).take_while(|(first, ..)| *first < to).map(share).sum()
        });
    }
}
