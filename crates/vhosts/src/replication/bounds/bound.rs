//! One bound on its leader. It runs ahead of busy consumers by about what they take during a commit, so that they need
//! not wait, and comes back when they pause.

use std::collections::VecDeque;

#[derive(Default, Debug)]
pub(super) struct Bound {
    /// Everything that has left is below this.
    used: u64,
    /// The next leader will know a bound that is no lower.
    committed: u64,
    /// Higher bounds that are not committed yet, each after the number of its entry.
    proposed: VecDeque<(u64, u64)>,
    /// How far it runs ahead.
    margin: u64,
    /// The messages that have left since the last review, and in the period before.
    recent: [u64; 2],
}

impl Bound {
    /// Creates a bound that was taken over from earlier leaders, and is repeated in this entry.
    pub(super) fn inherited(below: u64, entry: u64) -> Self {
        Self { used: below, proposed: [(entry, below)].into(), ..Self::default() }
    }

    pub(super) fn used(&self) -> u64 {
        self.used
    }

    /// Records that the entries up to this one are applied.
    pub(super) fn note_applied(&mut self, applied: u64) {
        while let Some((_, below)) = self.proposed.pop_front_if(|(entry, _)| *entry <= applied) {
            debug_assert!(below >= self.committed, "applying an entry never lowers the committed bound");
            self.committed = below;
        }
    }

    /// Records that `count` messages below `end` are to leave. Returns a higher bound if one must be proposed.
    pub(super) fn cover(&mut self, end: u64, count: u64, min_margin: u64) -> Option<u64> {
        if end > self.committed {
            let max_margin = 2 * (self.recent[0] + self.recent[1]);
            self.margin = (2 * self.margin + count).min(max_margin).max(self.margin);
        }
        self.recent[0] += count;
        self.used = self.used.max(end);
        let margin = self.margin.max(min_margin);
        let highest = self.proposed.back().map_or(self.committed, |&(_, below)| below);
        (self.used.saturating_add(margin / 2) > highest).then_some(self.used.saturating_add(margin))
    }

    pub(super) fn note_proposed(&mut self, below: u64, entry: u64) {
        assert!(below >= self.used, "a proposed bound covers every message that has left");
        debug_assert!(
            self.proposed.back().is_none_or(|&(_, last)| last < below),
            "proposed bounds only advance"
        );
        self.proposed.push_back((entry, below));
    }

    /// The entry that must be applied before messages below `end` leave; 0 for none.
    pub(super) fn entry_for(&self, end: u64) -> u64 {
        let first = self.proposed.iter().find(|&&(_, below)| end > self.committed && end <= below);
        debug_assert!(
            end <= self.committed || first.is_some(),
            "messages leave only below a committed or proposed bound"
        );
        first.map_or(0, |&(entry, _)| entry)
    }

    /// Ends a period. Returns a lower bound if one is to be proposed, which is in force at once.
    pub(super) fn review(&mut self, min_margin: u64) -> Option<u64> {
        if !self.proposed.is_empty() {
            return None;
        }
        self.margin = self.margin.min(2 * self.recent[0]);
        self.recent = [0, self.recent[0]];
        self.lower(min_margin)
    }

    /// Like [`Self::review`], within a period.
    pub(super) fn lower(&mut self, min_margin: u64) -> Option<u64> {
        let margin = self.margin.max(min_margin);
        (self.proposed.is_empty() && self.committed.saturating_sub(self.used) > 2 * margin).then(|| {
            self.committed = self.used + margin;
            self.committed
        })
    }

    /// Whether another review would change nothing.
    pub(super) fn is_at_rest(&self) -> bool {
        self.proposed.is_empty() && self.recent == [0, 0]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn busy_consumer_soon_waits_no_more_and_leaves_no_margin_when_it_pauses() {
        const COMMIT_STEPS: u64 = 20;
        let mut bound = Bound::default();
        for step in 1..=1000u64 {
            bound.note_applied(step.saturating_sub(COMMIT_STEPS));
            if let Some(below) = bound.cover(10 * step, 10, 0) {
                assert!(step > 1 || below == 10);
                bound.note_proposed(below, step);
            }
            assert!(step < 3 * COMMIT_STEPS || bound.entry_for(10 * step) == 0, "step {step}");
        }
        bound.note_applied(1000);
        assert_eq!([bound.review(0), bound.review(0)], [None, Some(10_000)]);
        assert!(bound.is_at_rest());
    }

    proptest! {
        #[test]
        fn every_bound_that_a_successor_may_know_covers_what_has_left(
            steps in prop::collection::vec((0..4u8, 1..40u64, 0..9u64), 0..80),
        ) {
            let (mut bound, mut log, mut applied) = (Bound::default(), vec![0], 0);
            let (mut end, mut left) = (0, Vec::new());
            for (kind, count, min_margin) in steps {
                bound.note_applied(applied);
                match kind {
                    0 => applied = (applied + min_margin).min(log.len() as u64 - 1),
                    1 => log.extend(bound.review(min_margin)),
                    _ => {
                        end += count;
                        if let Some(below) = bound.cover(end, count, min_margin) {
                            bound.note_proposed(below, log.len() as u64);
                            log.push(below);
                        }
                        left.push((end, bound.entry_for(end).max(applied)));
                    }
                }
            }
            for (end, entry) in left {
                prop_assert!(log[entry as usize..].iter().all(|&below| below >= end));
            }
        }
    }
}
