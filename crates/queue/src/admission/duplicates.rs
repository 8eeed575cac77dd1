//! Deduplication: detects messages that are already in a queue, by their `x-deduplication-header`.
//!
//! A message is a duplicate while another ready or unacknowledged message of any priority has the same value. It gets a
//! sequence number and is dropped at once, so it is logged like any other removal.
//!
//! If values are remembered for longer than that, [`admission`](crate::admission) checks published messages first.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Notes the values of a chunk that a restart found. Chunks of a priority must be given in order, before anything
    /// is published.
    pub fn learn_values(&mut self, first_seq: Seq, chunk: &Chunk) {
        self.in_backlog(backlog_of(first_seq), |backlog, common| {
            backlog.learn_values(first_seq, chunk, common)
        });
    }
}

impl<L: Copy> Backlog<L> {
    fn learn_values(&mut self, first_seq: Seq, chunk: &Chunk, common: &mut Common<L>) {
        let Some(held) = self.chunks.index_of(first_seq).and_then(|index| self.chunks.get(index)) else {
            return;
        };
        if let Some(values) = &mut common.values {
            let live = chunk.records().filter(|record| !held.is_settled(record.delta()));
            values.enter_all(live.map(|record| (first_seq + Seq::from(record.delta()), record)));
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
            self.uncount(seq, seq);
            let dropped = self.drop_permanently(seq, seq, common);
            common.removed_counts.duplicate += dropped;
        }
        if let Some(values) = &mut common.values {
            values.duplicates = duplicates;
        }
    }
}
