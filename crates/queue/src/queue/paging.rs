//! Paging: decides which chunks are paged out, paged in, or written for a checkpoint.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::chunk::bitmap::SeqBitmap;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::blocks::Blocks;
use crate::chunks::{Held, PageState, Persistence};
use crate::queue::Queue;

/// A chunk to be written to a segment.
#[derive(Clone, Debug)]
pub struct ToWrite {
    /// Identifies it within its queue.
    pub first_seq: Seq,
    /// Its bytes.
    pub chunk: Arc<Chunk>,
    /// Which class of segment it belongs to.
    pub persistence: Persistence,
    /// Which of its messages are settled for good.
    pub settled: Option<SeqBitmap>,
}

impl ToWrite {
    fn new<L: Copy>(held: &Held<L>, chunk: &Arc<Chunk>, settled: Option<SeqBitmap>) -> Self {
        Self { first_seq: held.first_seq, chunk: chunk.clone(), persistence: held.persistence, settled }
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Frees memory beyond the next `keep` bytes to be delivered. Chunks that are already in a segment are evicted at
    /// once; others are appended to `writes` in queue order, up to `most` bytes.
    pub fn plan_page_out(&mut self, keep: usize, most: usize, writes: &mut Vec<ToWrite>) {
        let backlogs = self.backlogs_by_need();
        let (tail_most, mut keep, mut most) = (keep / 4 / backlogs.len(), keep, most);
        for backlog in backlogs {
            self.in_backlog(backlog, |backlog, _| {
                backlog.plan_page_out(tail_most, &mut keep, &mut most, writes)
            });
        }
    }

    /// Returns the bytes of memory taken by messages ahead of the cursors, which fast consumers would have taken.
    pub fn waiting_bytes(&mut self) -> usize {
        let mut bytes = 0;
        self.in_each_backlog(|backlog, _| {
            bytes += backlog.chunks.bytes_ahead(backlog.cursor) + backlog.tail.len();
        });
        bytes
    }

    /// Records that a chunk was written, and with `evict` drops its copy in memory. Releases the location if the chunk
    /// was removed meanwhile.
    pub fn written(&mut self, first_seq: Seq, location: L, evict: bool) {
        let is_there = self.in_backlog(backlog_of(first_seq), |backlog, common| {
            backlog.written(first_seq, location, evict, &mut common.released)
        });
        if !is_there {
            self.common.released.push(location);
        }
    }

    /// Returns the chunks to read so that the next messages can be delivered, up to `most` bytes of records where
    /// `bytes_of` returns a block's size. They count as being read until [`Self::loaded`] or [`Self::lost`].
    pub fn plan_page_in(&mut self, most: usize, bytes_of: impl Fn(L) -> usize) -> Vec<(Seq, L)> {
        let (mut plan, mut left) = (Vec::new(), most);
        // Any number of messages that no consumer can take now may precede the wanted one.
        let wanted = self.common.groups.as_mut().and_then(|groups| groups.take_wanted());
        let backlogs = wanted.map_or_else(|| self.serving_order(), |seq| vec![backlog_of(seq)]);
        let keeps_passed = self.common.groups.is_some();
        for backlog in backlogs {
            self.in_backlog(backlog, |backlog, _| {
                let next = backlog.first_ready_bound();
                let index = backlog.chunks.index_at_or_after(wanted.unwrap_or(next));
                backlog.evict_before(index, keeps_passed);
                backlog.plan_page_in(index, &mut left, &bytes_of, &mut plan);
            });
        }
        plan
    }

    /// Cancels the page-in of a chunk that could not be read from `location`. Returns false if the chunk was moved or
    /// settled meanwhile.
    pub fn not_paged_in(&mut self, first_seq: Seq, location: L) -> bool
    where
        L: PartialEq,
    {
        if let Some(groups) = &mut self.common.groups {
            groups.want(first_seq);
        }
        self.in_backlog(backlog_of(first_seq), |Backlog { chunks, .. }, _| {
            let Some(index) = chunks.index_of(first_seq) else { return false };
            match chunks.get(index).map(|held| &held.page_state) {
                Some(PageState::Loading(current)) if *current == location => {
                    chunks.set_page_state(index, PageState::Stored(location));
                    true
                }
                _ => false,
            }
        })
    }

    /// Returns whether the chunk that begins at `first_seq` lies at `location`.
    pub fn lies_at(&self, first_seq: Seq, location: L) -> bool
    where
        L: PartialEq,
    {
        self.chunk_at(first_seq).is_some_and(|held| held.page_state.location() == Some(location))
    }

    /// Stores a chunk that was paged in, and wakes the consumers that wait for it.
    pub fn loaded(&mut self, first_seq: Seq, chunk: Arc<Chunk>, wakes: &mut Vec<W>) {
        self.in_backlog(backlog_of(first_seq), |backlog, common| {
            backlog.loaded(first_seq, chunk, common.settings.message_ttl_ms);
        });
        self.wake_all_waited_for(wakes);
    }

    /// Drops a chunk that could not be read. Returns the number of lost messages.
    pub fn lost(&mut self, first_seq: Seq, wakes: &mut Vec<W>) -> u64 {
        let lost = self.in_backlog(backlog_of(first_seq), |backlog, common| backlog.lost(first_seq, common));
        self.wake_all_waited_for(wakes);
        lost
    }

    /// Closes the tails that begin below `lsn`, so that [`Blocks::to_migrate`] finds their messages.
    pub fn close_tails_below(&mut self, lsn: Lsn) {
        self.in_each_backlog(|backlog, _| {
            if backlog.tail.lsn().is_some_and(|begins| begins < lsn) {
                backlog.close_tail();
            }
        });
    }

    /// Takes the places in segments that are no longer used.
    pub fn take_released(&mut self) -> Vec<L> {
        std::mem::take(&mut self.common.released)
    }
}

impl<L: Copy> Blocks<L> {
    /// Returns every persistent chunk that begins below `lsn` and is not in a segment.
    pub fn to_migrate(&self, lsn: Lsn) -> Vec<ToWrite> {
        let mut writes = Vec::new();
        for backlog in &self.backlogs {
            for held in backlog.held.iter() {
                if held.persistence == Persistence::Persistent
                    && held.lsn < lsn
                    && let PageState::Memory(chunk) = &held.page_state
                {
                    writes.push(ToWrite::new(held, chunk, backlog.permanently_settled(held)));
                }
            }
        }
        writes
    }
}

impl<L: Copy> Backlog<L> {
    /// As [`Queue::plan_page_out`]: an open tail of `tail_most` bytes is closed, `keep` and `most` are what is left of
    /// them.
    fn plan_page_out(
        &mut self,
        tail_most: usize,
        keep: &mut usize,
        most: &mut usize,
        writes: &mut Vec<ToWrite>,
    ) {
        if self.tail.len() >= tail_most {
            self.close_tail();
        }
        let cursor = self.cursor;
        let mut evicted = Vec::new();
        for (index, held) in self.chunks.resident() {
            let bytes = held.page_state.memory_bytes();
            if held.end_seq() > cursor && *keep > 0 {
                *keep = keep.saturating_sub(bytes);
                continue;
            }
            match &held.page_state {
                PageState::Both(_, location) => evicted.push((index, *location)),
                PageState::Memory(chunk) if *most > 0 => {
                    *most = most.saturating_sub(bytes);
                    writes.push(ToWrite::new(held, chunk, self.permanently_settled(held)));
                }
                // The rest is for the next turn.
                _ => break,
            }
        }
        for (index, location) in evicted {
            self.chunks.set_page_state(index, PageState::Stored(location));
        }
    }

    /// As [`Queue::written`]; false when the chunk is not there.
    fn written(&mut self, first_seq: Seq, location: L, evict: bool, released: &mut Vec<L>) -> bool {
        let held = self.chunks.index_of(first_seq).and_then(|index| Some((index, self.chunks.get(index)?)));
        let Some((index, held)) = held else { return false };
        released.extend(held.page_state.location());
        let page_state = match &held.page_state {
            PageState::Memory(chunk) | PageState::Both(chunk, _) if !evict => {
                PageState::Both(chunk.clone(), location)
            }
            _ => PageState::Stored(location),
        };
        self.chunks.set_page_state(index, page_state);
        true
    }

    /// As [`Queue::plan_page_in`], from the chunk at that index on; `left` is how many bytes are left of `most`.
    fn plan_page_in(
        &mut self,
        mut index: usize,
        left: &mut usize,
        bytes_of: &impl Fn(L) -> usize,
        plan: &mut Vec<(Seq, L)>,
    ) {
        while let Some(held) = self.chunks.get(index) {
            if *left == 0 {
                break;
            }
            let bytes = match held.page_state {
                // All its messages are delivered, or are being moved to another queue and are read separately for that.
                PageState::Stored(_) if held.live == 0 || !self.may_be_taken(held) => 0,
                PageState::Stored(location) => {
                    plan.push((held.first_seq, location));
                    self.chunks.set_page_state(index, PageState::Loading(location));
                    bytes_of(location)
                }
                PageState::Loading(location) => bytes_of(location),
                _ => held.page_state.memory_bytes(),
            };
            *left = left.saturating_sub(bytes);
            index += 1;
        }
    }

    /// Returns whether a chunk has messages that are ready.
    fn may_be_taken(&self, held: &Held<L>) -> bool {
        let from = self.cursor.saturating_sub(held.first_seq).min(Seq::from(held.span)) as u32;
        let is_ahead = held.end_seq() > self.cursor;
        is_ahead && (self.timed.is_none() || self.next_untouched(held, from).is_some())
            || self.returned.touches(held.first_seq, held.end_seq() - 1)
    }

    /// Evicts the chunks before `end` that are in a segment, back to where the last call ended. They were fully
    /// delivered, and a consumer that never settles must not pull a long backlog into memory. With message groups,
    /// passed-over messages stay in memory, because a consumer may be about to take them.
    fn evict_before(&mut self, end: usize, keeps_passed: bool) {
        for index in (0..end).rev() {
            let Some(held) = self.chunks.get(index) else { return };
            match &held.page_state {
                _ if keeps_passed && self.may_be_taken(held) => {}
                PageState::Both(_, location) => {
                    let page_state = PageState::Stored(*location);
                    self.chunks.set_page_state(index, page_state);
                }
                PageState::Memory(_) => {}
                _ => return,
            }
        }
    }

    fn loaded(&mut self, first_seq: Seq, chunk: Arc<Chunk>, ttl_ms: Option<u64>) {
        let Some(index) = self.chunks.index_of(first_seq) else { return };
        // A rewritten chunk may have other offsets.
        self.cursor_place = None;
        self.surveyed(first_seq, &chunk, ttl_ms);
        if let Some(PageState::Loading(location)) = self.chunks.get(index).map(|held| &held.page_state) {
            let page_state = PageState::Both(chunk, *location);
            self.chunks.set_page_state(index, page_state);
            self.note_chunk_due(index, ttl_ms);
        }
    }

    fn lost(&mut self, first_seq: Seq, common: &mut Common<L>) -> u64 {
        let Some(index) = self.chunks.index_of(first_seq) else { return 0 };
        let Some(held) = self.chunks.get(index) else { return 0 };
        let (first, last, live) = (held.first_seq, held.end_seq() - 1, u64::from(held.live));
        let moving: u64 = self.chunks.moving().within(first, last).map(|(from, to)| to - from + 1).sum();
        self.counts.ready.bytes -= self.ready_bytes_of(index);
        let unacked: u64 = self.unacked_in(held, None).iter().map(|run| run.last - run.first + 1).sum();
        self.returned.take_within(first, last);
        self.forget_ahead(first, last);
        self.attempts.forget(first, last);
        common.forget_amendments(first, last);
        common.forget_groups(first, last);
        common.forget_values(first, last);
        if let Some(proposals) = &mut common.proposals {
            proposals.forget_removed(first, last);
        }
        let delayed = self.take_delayed(first, last).messages;
        self.counts.unacked -= unacked;
        self.counts.ready.messages -= live - unacked - delayed;
        self.chunks.remove(index, &mut common.released);
        self.cursor_place = None;
        live + moving
    }

    /// Returns the messages of a chunk that recovery must treat as settled.
    pub fn permanently_settled(&self, held: &Held<L>) -> Option<SeqBitmap> {
        self.chunks.permanently_settled(held)
    }

    /// Returns all chunks in order, without the open tail.
    pub fn held(&self) -> impl Iterator<Item = &Held<L>> {
        self.chunks.iter()
    }
}
