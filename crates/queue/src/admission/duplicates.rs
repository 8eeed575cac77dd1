//! Deduplication: detects messages that are already in a queue, by their `x-deduplication-header`.
//!
//! A message is a duplicate while another ready or unacknowledged message of any priority has the same value. It gets a
//! sequence number and is dropped at once, so it is logged like any other removal.
//!
//! If values are remembered for longer than that, [`admission`](crate::admission) checks published messages first.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;

use crate::admission::values::Values;
use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::chunks::PageState;
use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Notes the values of a chunk that a restart found. Chunks of a priority must be given in order, before anything
    /// is published.
    pub fn learn_values(&mut self, first_seq: Seq, chunk: &Chunk) {
        self.in_backlog(backlog_of(first_seq), |backlog, common| {
            backlog.learn_values(first_seq, chunk, common)
        });
    }

    /// Lets a follower learn its values now, and not only when it leads. Returns the chunks whose values it lacks.
    pub fn learn_ahead(&mut self) -> Vec<(Seq, PageState<L>)> {
        if !self.following.as_ref().is_some_and(|following| following.settings.unique) {
            return Vec::new();
        }
        self.common.values.get_or_insert_with(|| Box::new(Values::of_follower()));
        self.unlearned()
    }

    /// Returns the chunks that were not [learned ahead](Self::learn_ahead), in order.
    pub(crate) fn unlearned(&self) -> Vec<(Seq, PageState<L>)> {
        let held = self.backlogs().flat_map(|backlog| {
            let from = self.common.values.as_ref().map_or(0, |values| values.learned_below(backlog.number()));
            (backlog.chunks.index_at_or_after(from)..).map_while(|index| backlog.chunks.get(index))
        });
        held.map(|held| (held.first_seq, held.page_state.clone())).collect()
    }

    /// Removes the duplicates that were learned ahead, once all values are known.
    pub(crate) fn end_learning(&mut self) {
        for seq in self.common.values.as_mut().map(|values| values.lead()).unwrap_or_default() {
            self.in_backlog(backlog_of(seq), |backlog, common| backlog.drop_duplicate(seq, common));
        }
    }
}

impl<L: Copy> Backlog<L> {
    fn learn_values(&mut self, first_seq: Seq, chunk: &Chunk, common: &mut Common<L>) {
        let Some(held) = self.chunks.index_of(first_seq).and_then(|index| self.chunks.get(index)) else {
            return;
        };
        if let Some(values) = &mut common.values {
            let live = chunk.records().filter(|record| !held.is_settled(record.delta()));
            values.learn(live.map(|record| (first_seq + Seq::from(record.delta()), record)), held.end_seq());
        }
        self.drop_duplicates(common);
    }

    /// Removes the duplicates among messages that have just become ready.
    #[inline]
    pub(crate) fn drop_duplicates(&mut self, common: &mut Common<L>) {
        let Some(values) = common.values.as_mut().filter(|values| !values.duplicates.is_empty()) else {
            return;
        };
        let mut duplicates = std::mem::take(&mut values.duplicates);
        // Messages in the open tail cannot be settled.
        self.close_tail();
        for seq in duplicates.drain(..) {
            self.drop_duplicate(seq, common);
        }
        if let Some(values) = &mut common.values {
            values.duplicates = duplicates;
        }
    }

    fn drop_duplicate(&mut self, seq: Seq, common: &mut Common<L>) {
        self.uncount(seq, seq);
        let dropped = self.drop_permanently(seq, seq, common);
        common.removed_counts.duplicate += dropped;
    }
}
