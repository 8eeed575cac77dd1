//! Compaction: removes each message of which a later one has the same key. The others keep their numbers.
//!
//! Each replica compacts its own blocks, and nothing is logged. A [pass](compact) notes the newest number of each key
//! among the messages that were never compacted, and then rewrites all blocks up to there, oldest first. Only messages
//! in segments count as newest. So a checkpoint at any moment has the newest value of each key, and lacks a tombstone
//! only if it also lacks the values before it.
//!
//! A checkpoint has the progress as a note:
//!
//! ```text
//! key:   kind 32
//! value: the number below which it is compacted u64 | (a number u64 | when it was compacted up to there, ms u64) x n
//! ```

mod keys;
mod pass;
mod rewrite;

use std::sync::{Arc, Weak};

use posthouse_model::ids::Seq;

use super::directory::Block;
use super::table::KIND_ABORTED;
use super::tier::ABORTED_KEPT;
use super::{Stream, without_holes};
use crate::notes::Note;
pub use keys::Keys;
pub use pass::{Owner, compact, key_of};
pub use rewrite::Rewrite;

pub(crate) const NOTE_KEY: [u8; 1] = [32];

/// Limit of the passes whose tombstones are timed apart. Each costs one more pass when their time is over.
const HORIZONS_MAX: usize = 16;

/// The progress of a stream's compaction.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// No two messages below have the same key, and none is aborted.
    clean_below: Seq,
    /// Blocks below are neither extended nor written from the window any more.
    sealed_below: Seq,
    /// For each pass that has left tombstones, oldest first: its end, and when it was complete.
    horizons: Vec<(Seq, u64)>,
    /// A pass has a weak reference, which tells it whether a snapshot has replaced the stream. A [`Pause`] has a strong
    /// one.
    token: Arc<()>,
}

/// Keeps compaction from changing a stream until it is dropped.
#[derive(Debug)]
pub struct Pause {
    _token: Arc<()>,
}

/// What a pass is to do.
#[derive(Debug)]
struct Plan {
    token: Weak<()>,
    /// The messages that were never compacted are `dirty_from..end`.
    dirty_from: Seq,
    end: Seq,
    /// Messages that were received later are left alone.
    until_ms: u64,
    /// Tombstones below have been kept for long enough.
    tombstones_below: Seq,
}

impl Compaction {
    pub(super) fn has_sealed(&self, first_seq: Seq) -> bool {
        first_seq < self.sealed_below
    }

    pub(super) fn note(&self) -> Option<Note> {
        let horizons = self.horizons.iter().flat_map(|&(end, ms)| [end, ms]);
        let value = [self.clean_below].into_iter().chain(horizons).flat_map(u64::to_le_bytes);
        (self.clean_below > 0).then(|| Note { key: NOTE_KEY.to_vec(), value: value.collect() })
    }

    /// Restores the note. Returns false for any other.
    pub(super) fn remember(&mut self, key: &[u8], value: &[u8]) -> bool {
        let (numbers, []) = value.as_chunks() else { return false };
        let Some((clean_below, rest)) = numbers.split_first().filter(|_| key == NOTE_KEY) else {
            return false;
        };
        let horizon = |[end, ms]: &[[u8; 8]; 2]| (u64::from_le_bytes(*end), u64::from_le_bytes(*ms));
        self.clean_below = u64::from_le_bytes(*clean_below);
        self.horizons = rest.as_chunks().0.iter().take(HORIZONS_MAX).map(horizon).collect();
        true
    }

    fn is_of(&self, token: &Weak<()>) -> bool {
        token.as_ptr() == Arc::as_ptr(&self.token)
    }

    /// Records a complete pass.
    fn end(&mut self, plan: &Plan, has_new_tombstones: bool, now_ms: u64) {
        self.clean_below = self.clean_below.max(plan.end);
        self.horizons.retain(|(end, _)| *end > plan.tombstones_below);
        if has_new_tombstones {
            self.horizons.truncate(HORIZONS_MAX - 1);
            self.horizons.push((plan.end, now_ms));
        }
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Pauses compaction, for a snapshot that reads one block after the other: it must not get an old value and then
    /// miss its tombstone.
    pub fn pause_compaction(&self) -> Pause {
        Pause { _token: self.compaction.token.clone() }
    }

    /// Ends a running pass and pauses compaction, so that the caller may remove messages itself. Returns none while it
    /// is paused by another.
    pub fn interrupt_compaction(&mut self) -> Option<Pause> {
        (Arc::strong_count(&self.compaction.token) == 1).then(|| {
            self.compaction.token = Arc::default();
            self.pause_compaction()
        })
    }

    /// Returns whether compaction may have removed messages.
    pub fn may_be_compacted(&self) -> bool {
        self.settings.topic.cleanup.compacts() || self.compaction.clean_below > 0
    }

    /// Forgets the aborted runs and times of messages that compaction has removed, on this replica alone. Retention
    /// would never do that, because the floor of a compacted stream stays where it is.
    pub fn forget_compacted(&mut self) {
        if Arc::strong_count(&self.compaction.token) == 1 {
            let end = self.compaction.clean_below.saturating_sub(ABORTED_KEPT);
            self.table.trim(KIND_ABORTED, |last, _| last < end);
            self.join_times_below(end);
        }
    }

    /// Returns the pass that is due, if any.
    fn plan_compaction(&mut self, now_ms: u64) -> Option<Plan> {
        let topic = self.settings.topic;
        if !topic.cleanup.compacts() || Arc::strong_count(&self.compaction.token) > 1 {
            return None;
        }
        self.retention.close_if_due(self.next_seq(), now_ms);
        let dirty_from = self.compaction.clean_below.max(self.local_floor());
        let until_ms = now_ms.saturating_sub(topic.min_lag_ms);
        let closed = self.retention.closed(dirty_from, until_ms);
        let end = closed.end.min(self.compactable_end()).max(dirty_from);
        let has_waited = |since_ms: u64, time_ms: u64| now_ms.saturating_sub(since_ms) >= time_ms;
        let is_late =
            closed.dirty_since_ms.zip(topic.max_lag_ms).is_some_and(|(ms, lag)| has_waited(ms, lag));
        let is_dirty = closed.dirty_bytes * 1000 >= closed.bytes * u64::from(topic.dirty_permille);
        let expired =
            self.compaction.horizons.iter().take_while(|(_, ms)| has_waited(*ms, topic.tombstone_ms));
        // Objects are not rewritten, and may have the values that tombstones delete.
        let tombstones_below =
            expired.last().filter(|_| self.local_floor() == self.floor).map_or(0, |(end, _)| *end);
        let is_due = tombstones_below > 0 || end > dirty_from && (is_late || is_dirty);
        let token = Arc::downgrade(&self.compaction.token);
        is_due.then_some(Plan { token, dirty_from, end, until_ms, tombstones_below })
    }

    /// Limits a pass to blocks that are stored whole, and keeps them from growing.
    fn seal(&mut self, plan: &mut Plan) {
        plan.end = plan.end.min(self.blocks.evictable_below()).max(plan.dirty_from);
        let around = self.blocks.at_or_after(plan.end).filter(|block| block.first_seq < plan.end);
        let sealed_below = around.map_or(plan.end, Block::end_seq).min(self.blocks.evictable_below());
        self.window.evict(sealed_below, 0);
        self.compaction.sealed_below = self.compaction.sealed_below.max(sealed_below);
    }

    /// Puts rewritten messages in the place of the former ones. `locations` has one for each of the rewrite's chunks,
    /// or is none for a stream without segments. Returns false, and releases them, if the pass must end.
    pub fn replace_compacted(
        &mut self,
        rewrite: Rewrite,
        locations: Option<Vec<L>>,
        wakes: &mut Vec<W>,
    ) -> bool {
        if !self.compaction.is_of(&rewrite.token) || Arc::strong_count(&self.compaction.token) > 1 {
            self.blocks.release(locations.unwrap_or_default());
            return false;
        }
        let (from, to) = rewrite.numbers;
        match locations {
            Some(locations) => {
                self.blocks.replace((from, to), rewrite.into_blocks(locations));
                // The floor may have risen since they were read.
                self.blocks.truncate_below(self.local_floor());
            }
            None => {
                let runs =
                    rewrite.chunks.into_iter().flat_map(|(first_seq, chunk)| without_holes(first_seq, chunk));
                self.window.replace((from, to), runs);
                self.window.evict(self.floor, 0);
            }
        }
        self.recount((from, to));
        let is_replaced = |first_seq: Seq| (from..to).contains(&first_seq);
        self.cache.forget(is_replaced);
        self.cache.unpacked.forget(from..to);
        self.ahead.retain(|first_seq| !is_replaced(*first_seq));
        let mut freed = Vec::new();
        for (id, reader) in &mut self.readers {
            reader.place.take_if(|(first_seq, _)| is_replaced(*first_seq));
            reader.checked.take_if(|first_seq| is_replaced(*first_seq));
            freed.extend(reader.claim.is_some_and(is_replaced).then_some(*id));
        }
        freed.into_iter().for_each(|id| self.resume(id, wakes));
        // Readers may have waited for the cache.
        self.has_work |= !self.waiting.is_empty();
        true
    }
}
