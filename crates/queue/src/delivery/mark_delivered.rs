//! Messages that a client has, though the queue did not deliver them: it has restarted since, or its leader has
//! changed.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::delivery::consumers::ConsumerId;
use crate::delivery::groups::Taker;
use crate::delivery::groups::starting::has_jms_groups;
use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Marks the ready messages in `first..=last` as unacknowledged, and appends them to `claimed`.
    /// [`Self::restore_groups`] must follow.
    pub fn mark_delivered(&mut self, first: Seq, last: Seq, claimed: &mut Vec<(Seq, Seq)>) {
        if self.is_following() {
            return;
        }
        self.in_backlog(backlog_of(first), |backlog, common| {
            backlog.mark_delivered(first, last, claimed, common)
        });
    }

    /// Closes the groups of the messages in `first..=last`, which were just marked as delivered, to all consumers.
    /// Covers only those in `chunk`, which begins at `first_seq`. Returns the number after the last of them.
    pub fn restore_groups(&mut self, (first, last): (Seq, Seq), first_seq: Seq, chunk: &Chunk) -> Seq {
        if !self.has_groups() && has_jms_groups(chunk) {
            self.start_groups();
        }
        let Some(groups) = &mut self.common.groups else {
            return self.chunk_at(first_seq).map_or(0, |held| held.end_seq()).clamp(first + 1, last + 1);
        };
        let mut next = first + 1;
        groups.begin(Taker::default(), Vec::new);
        let records = chunk.records().map(|record| (first_seq + Seq::from(record.delta()), record));
        for (seq, record) in records.skip_while(|(seq, _)| *seq < first).take_while(|(seq, _)| *seq <= last) {
            if let Some(label) = groups.label_of(&record) {
                groups.take_new(seq, label.group);
            }
            next = seq + 1;
        }
        next
    }

    /// Names the consumer that has `first..=last`, which were marked as delivered. It gets their groups and is the
    /// single active consumer, unless messages have gone to another one meanwhile.
    pub fn restore_holder(&mut self, consumer: ConsumerId, first: Seq, last: Seq, wakes: &mut Vec<W>) {
        if let Some(groups) = &mut self.common.groups {
            let team = self.common.searches.as_ref().and_then(|searches| searches.team_of(consumer));
            groups.restore_owner(consumer, self.consumers.standing(consumer).map(|_| team), first, last);
        }
        self.consumers.restore_active(consumer, first, last);
        self.consumers.wake_one(consumer, wakes);
        self.wake_searches(wakes);
    }
}

impl<L: Copy> Backlog<L> {
    pub(super) fn mark_delivered(
        &mut self,
        first: Seq,
        last: Seq,
        claimed: &mut Vec<(Seq, Seq)>,
        common: &mut Common<L>,
    ) {
        let last = last.min(self.next_seq.saturating_sub(1));
        if last >= self.cursor {
            // The cursor passes them, and leaves the others behind as ready.
            self.close_tail();
            let from = self.cursor;
            self.pass_through(first, last);
            if let Some(groups) = common.groups.as_mut().filter(|_| self.cursor > from) {
                for (first, last) in self.not_ahead(from, last) {
                    self.returned
                        .within(first, last)
                        .for_each(|(first, last)| groups.enter_unread(first, last));
                }
                groups.note_reached(from, self.cursor);
            }
        }
        let ready: Vec<_> = self.returned.within(first, last).collect();
        for &(first, last) in &ready {
            self.returned.take_within(first, last);
            self.counts.ready -= self.amount(first, last);
            self.counts.unacked += last - first + 1;
            self.forget_unseen(first, last);
            common.forget_groups(first, last);
        }
        claimed.extend(ready);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use posthouse_model::message::chunk::ChunkBuilder;
    use proptest::prelude::*;

    use crate::chunks::Persistence;
    use crate::delivery::run::Limits;
    use crate::queue::Queue;

    const ALL: Limits = Limits { messages: u32::MAX, bytes: usize::MAX };

    proptest! {
        #![proptest_config(crate::test_cases())]

        #[test]
        fn claimed_messages_are_not_delivered_until_requeued(
            chunks in prop::collection::vec(1..5u32, 1..5),
            settled in prop::collection::btree_set(0..20u64, 0..5),
            taken in 0..10u32,
            wanted in prop::collection::vec((0..20u64, 0..6u64), 0..5),
        ) {
            let (mut queue, mut wakes) = (Queue::<u32, u32>::default(), Vec::new());
            for count in &chunks {
                let mut records = ChunkBuilder::default();
                (0..*count).for_each(|_| records.push(0, 0, b"\0\x01q", b"h", b"body"));
                queue.push_copied(0, records.bytes(), *count, Persistence::Transient, 0, &mut wakes);
            }
            let all = u64::from(chunks.iter().sum::<u32>());
            let mut runs = Vec::new();
            queue.take_any(Limits { messages: taken, ..ALL }, false, &mut runs);
            let mut ready: BTreeSet<u64> = (u64::from(taken)..all).collect();
            for seq in settled.into_iter().filter(|seq| *seq < u64::from(taken).min(all)) {
                queue.settle(seq, seq);
            }
            let unacked = queue.unacked();
            let mut claimed = Vec::new();
            wanted.iter().for_each(|&(first, more)| queue.mark_delivered(first, first + more, &mut claimed));
            let is_wanted = |seq: &u64| wanted.iter().any(|(first, more)| (*first..=first + more).contains(seq));
            let expected: BTreeSet<u64> = ready.extract_if(.., is_wanted).collect();
            let got: BTreeSet<u64> = claimed.iter().flat_map(|&(first, last)| first..=last).collect();
            prop_assert_eq!(&got, &expected);
            prop_assert_eq!((queue.ready(), queue.unacked()), (ready.len() as u64, unacked + got.len() as u64));

            let mut runs = Vec::new();
            queue.take_any(ALL, false, &mut runs);
            let rest: BTreeSet<u64> = runs.iter().flat_map(|run| run.first_seq..=run.last_seq()).collect();
            prop_assert_eq!(rest, ready);
            claimed.iter().for_each(|&(first, last)| queue.release(first, last, &mut wakes));
            prop_assert_eq!(queue.ready(), expected.len() as u64);
        }
    }
}
