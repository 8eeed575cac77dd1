//! Pages blocks out, and pages them in for readers of older messages.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;

use crate::blocks::Blocks;
use crate::delivery::consumers::ConsumerId;
use crate::stream::Stream;
use crate::stream::deliver::AHEAD_BLOCKS;
use crate::stream::directory::{Block, ToStore};

/// Something to be read from a segment. Each names a block by its first number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read<L> {
    /// When its first message was received: [`Stream::time_read`].
    Time(Seq, L),
    /// The summary of its filter values: [`Stream::summary_read`].
    Summary(Seq, L),
    /// All of it: [`Stream::block_read`].
    Block(Seq, L),
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Frees memory beyond about `keep` bytes of the newest messages. Messages in a segment are evicted at once; others
    /// are appended to `writes`, oldest first, up to about `most` bytes.
    pub fn plan_page_out(&mut self, keep: usize, most: usize, writes: &mut Vec<ToStore>) {
        self.evict_stored(keep);
        if self.window.memory_bytes() > keep {
            self.window.close_tail();
            self.blocks.plan(&self.window, Lsn::MAX, most, writes);
        }
    }

    /// Appends what must be written so that every message whose log record begins below `lsn` is in a segment.
    pub fn plan_migration(&mut self, lsn: Lsn, writes: &mut Vec<ToStore>) {
        self.window.close_tail_below(lsn);
        self.blocks.plan(&self.window, lsn, usize::MAX, writes);
    }

    /// Records that a block was written with `records` records. Releases a location that is no longer needed.
    pub fn written(&mut self, first_seq: Seq, records: u32, location: L) {
        self.blocks.written(first_seq, records, location);
    }

    /// Like [`Self::written`], for a block of [`Self::plan_page_out`]. Another thread may have written it as well, and
    /// compaction may have replaced it since.
    pub fn paged_out(&mut self, first_seq: Seq, records: u32, location: L) {
        match self.compaction.has_sealed(first_seq) {
            true => self.blocks.release(vec![location]),
            false => self.written(first_seq, records, location),
        }
    }

    /// Returns the number below which every message is in a segment.
    pub fn covered(&self) -> Seq {
        self.blocks.covered(&self.window)
    }

    /// Returns the bytes of memory taken by what is in no segment yet.
    pub fn unstored_bytes(&self) -> usize {
        self.window.bytes_from(self.covered())
    }

    /// Returns all blocks, oldest first.
    pub fn blocks(&self) -> impl Iterator<Item = &Block<L>> {
        self.blocks.iter()
    }

    /// Returns the blocks as they are now.
    pub(crate) fn shared_blocks(&self) -> Blocks<L> {
        Blocks { backlogs: Default::default(), stream: self.blocks.shared() }
    }

    /// Takes the places in segments that are no longer used.
    pub fn take_released(&mut self) -> Vec<L> {
        self.blocks.take_released()
    }

    /// Returns whether [`Self::next_read`] may have something.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// Returns the next block to read, for the reader that waited longest and can be served; readers that need nothing
    /// any more are woken.
    pub fn next_read(&mut self, wakes: &mut Vec<W>) -> Option<Read<L>> {
        let mut at = 0;
        while let Some(&id) = self.waiting.get(at) {
            match self.read_for(id) {
                Wanted::Nothing => self.resume(id, wakes),
                Wanted::Capacity => at += 1,
                Wanted::This(read) => return Some(read),
            }
        }
        let read = self.read_for_retention().or_else(|| self.read_for_later());
        self.has_work = read.is_some();
        read
    }

    /// Returns the places of the blocks that [`Self::next_read`] is likely to ask for next.
    pub fn reads_ahead(&self) -> impl Iterator<Item = L> {
        self.ahead.iter().filter_map(|&first_seq| Some(self.blocks.find(first_seq)?.stored?.0))
    }

    /// Records when the first message of a block was received.
    pub fn time_read(&mut self, first_seq: Seq, ms: u64) {
        self.blocks.set_time(first_seq, ms);
        self.retention.set_time(first_seq, ms);
    }

    /// Takes a block's summary, which is empty if it has none. Readers whose filter does not match skip the block.
    pub fn summary_read(&mut self, first_seq: Seq, summary: &[u8]) {
        let Some(end_seq) = self.blocks.find(first_seq).map(Block::end_seq) else { return };
        let in_memory = self.window.first_seq();
        let next =
            self.blocks.at_or_after(end_seq).map(|block| block.first_seq).filter(|&seq| seq < in_memory);
        for reader in self.readers.values_mut().filter(|reader| reader.claim == Some(first_seq)) {
            if reader.filter.as_ref().is_none_or(|filter| filter.may_match(summary)) {
                reader.checked = Some(first_seq);
            } else {
                reader.through(end_seq);
                reader.claim = next;
            }
        }
    }

    /// Caches a block that was read, and wakes the readers that wait for it.
    pub fn block_read(&mut self, first_seq: Seq, chunk: Arc<Chunk>, wakes: &mut Vec<W>) {
        self.ahead.retain(|other| *other != first_seq);
        if self.blocks.find(first_seq).is_some() {
            self.cache.insert(first_seq, chunk);
        }
        for reader in self.readers.values_mut() {
            // A rewritten block may have other offsets.
            reader.place = reader.place.filter(|(of, _)| *of != first_seq);
        }
        self.resume_claimants(first_seq, wakes);
    }

    /// Returns whether a block that could not be read is still at `location`; it may have been moved or removed
    /// meanwhile.
    pub fn is_at(&self, first_seq: Seq, location: L) -> bool
    where
        L: PartialEq,
    {
        self.blocks.find(first_seq).is_some_and(|block| block.stored.is_some_and(|(at, _)| at == location))
    }

    /// Drops a block that could not be read. Returns the number of lost messages.
    pub fn lost(&mut self, first_seq: Seq, wakes: &mut Vec<W>) -> u64 {
        let lost = self.blocks.remove(first_seq);
        let stored = self.blocks.at_or_after(first_seq).map(|block| (block.first_seq, block.first_ms));
        let recent =
            || self.window.from(first_seq).next().map(|recent| (recent.first_seq, recent.first_ms()));
        if let Some((next, next_ms)) = stored.or_else(recent) {
            self.retention.begin_later(first_seq, next, next_ms);
        }
        self.resume_claimants(first_seq, wakes);
        lost.into()
    }

    /// Returns whether a reader has yet to find its place.
    pub(super) fn is_seeking(&self, id: ConsumerId) -> bool {
        self.readers.get(&id).is_some_and(|reader| reader.seek_ms.is_some())
    }

    /// Sets the cursor of a reader that starts at a time, or returns the block whose time must be read first.
    pub(super) fn seek(&mut self, id: ConsumerId) -> Option<(Seq, L)> {
        let ms = self.readers.get(&id)?.seek_ms?;
        let (tiered, local_floor) = (self.tiered_since(ms), self.local_floor());
        let reader = self.readers.get_mut(&id)?;
        let recent = self.window.from(0).take_while(|recent| recent.first_ms() <= ms).last();
        let cursor = match tiered.or(recent.map(|recent| recent.first_seq)) {
            Some(first_seq) => first_seq,
            None => {
                let (mut low, mut high) = (0, self.blocks.len());
                while low < high {
                    let middle = low.midpoint(high);
                    let block = self.blocks.get(middle)?;
                    match (block.first_ms, block.stored) {
                        (0, Some((location, _))) => return Some((block.first_seq, location)),
                        (first_ms, _) if first_ms <= ms => low = middle + 1,
                        _ => high = middle,
                    }
                }
                low.checked_sub(1).and_then(|last| self.blocks.get(last)).map_or(0, |block| block.first_seq)
            }
        };
        let cursor = tiered.unwrap_or(cursor.max(local_floor));
        (reader.cursor, reader.seek_ms, reader.not_before_ms) = (cursor, None, Some(ms));
        None
    }

    pub(super) fn resume_claimants(&mut self, first_seq: Seq, wakes: &mut Vec<W>) {
        let claimants = self.readers.iter().filter(|(_, reader)| reader.claim == Some(first_seq));
        let ids: Vec<_> = claimants.map(|(id, _)| *id).collect();
        for id in ids {
            self.resume(id, wakes);
        }
    }

    fn read_for(&mut self, id: ConsumerId) -> Wanted<L> {
        if self.is_seeking(id) {
            return self.seek(id).map_or(Wanted::Nothing, |(seq, at)| Wanted::This(Read::Time(seq, at)));
        }
        let Some(claim) = self.readers.get(&id).and_then(|reader| reader.claim) else {
            return Wanted::Nothing;
        };
        let Some(block) = self.blocks.find(claim) else { return Wanted::Nothing };
        let Some((location, _)) = block.stored.filter(|_| !self.cache.has(claim)) else {
            return Wanted::Nothing;
        };
        let bytes = block.bytes as usize;
        let of_block = || self.readers.values().filter(|reader| reader.claim == Some(claim));
        if of_block().all(|reader| reader.filter.is_some() && reader.checked != Some(claim)) {
            return Wanted::This(Read::Summary(claim, location));
        }
        let readers = &self.readers;
        let claimed = |seq| readers.values().any(|reader| reader.claim == Some(seq));
        match self.cache.evict_for(bytes, claimed) {
            true => Wanted::This(Read::Block(claim, location)),
            false => Wanted::Capacity,
        }
    }

    fn read_for_retention(&mut self) -> Option<Read<L>> {
        let seq = self.retention.unknown_time()?;
        let block = self.blocks.find(seq)?;
        Some(Read::Time(seq, block.stored?.0))
    }

    fn read_for_later(&mut self) -> Option<Read<L>> {
        let readers = &self.readers;
        if self.cache.is_mostly(|seq| readers.values().any(|reader| reader.claim == Some(seq))) {
            // Blocks that are read ahead would be dropped before they are used.
            self.ahead.clear();
        }
        let blocks = &self.blocks;
        // Whether a reader comes to a block soon, or is at most `behind` blocks past it.
        let is_near = |first_seq, behind: usize| {
            let index = blocks.index_at_or_after(first_seq);
            let from =
                index.checked_sub(AHEAD_BLOCKS).and_then(|it| blocks.get(it)).map_or(0, |it| it.first_seq);
            let to = blocks.get(index + behind).or(blocks.get(index)).map_or(0, Block::end_seq);
            readers.values().any(|reader| (from..to).contains(&reader.cursor))
        };
        while let Some(first_seq) = self.ahead.pop_front() {
            // Its reader may have moved or gone.
            let block =
                blocks.find(first_seq).filter(|_| !self.cache.has(first_seq) && is_near(first_seq, 0));
            let Some((bytes, (location, _))) = block.and_then(|b| Some((b.bytes as usize, b.stored?))) else {
                continue;
            };
            // Kafka's readers step back when a response has no room for what they have taken.
            let stays = |seq| is_near(seq, 1) || readers.values().any(|reader| reader.claim == Some(seq));
            if self.cache.evict_for(bytes, stays) {
                return Some(Read::Block(first_seq, location));
            }
        }
        None
    }
}

/// The block that must be read for a reader.
enum Wanted<L> {
    /// Nothing any more.
    Nothing,
    /// A block that does not fit into the cache now.
    Capacity,
    /// This read.
    This(Read<L>),
}
