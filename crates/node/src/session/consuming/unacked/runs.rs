//! Runs of deliveries in order of tags, in blocks of bounded length: taking one out of the middle moves a part of its
//! block and not all that follow, so a client may settle millions in any order.

use std::collections::VecDeque;

use super::Outstanding;

/// Runs of one block at most. A channel with fewer has one block, and its runs are moved as in a plain list.
const BLOCK_RUNS: usize = 256;

/// Runs that do not overlap, in order of tags.
#[derive(Debug, Default)]
pub(super) struct Runs {
    /// No block is empty, except a sole block, which keeps its memory.
    blocks: VecDeque<VecDeque<Outstanding>>,
}

impl Runs {
    /// All runs in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Outstanding> {
        self.blocks.iter().flatten()
    }

    /// All runs, mutable; their tags must not be changed.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Outstanding> {
        self.blocks.iter_mut().flatten()
    }

    /// The last run.
    pub(super) fn back_mut(&mut self) -> Option<&mut Outstanding> {
        self.blocks.back_mut()?.back_mut()
    }

    /// Appends a run whose tags follow all others.
    pub(super) fn push_back(&mut self, run: Outstanding) {
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK_RUNS => block.push_back(run),
            _ => self.blocks.push_back(VecDeque::from([run])),
        }
    }

    /// Takes everything up to and including a tag off the first run, if that is where it begins.
    pub(super) fn take_front(&mut self, through: u64) -> Option<Outstanding> {
        let block = self.blocks.front_mut()?;
        let run = block.front_mut().filter(|run| run.first_tag <= through)?;
        if run.end_tag() > through.saturating_add(1) {
            let count = through - run.first_tag + 1;
            return Some(run.split_front(count as u32));
        }
        let run = block.pop_front();
        self.remove_if_empty(0);
        run
    }

    /// The run with a tag.
    pub(super) fn find(&self, tag: u64) -> Option<&Outstanding> {
        let block = self.blocks.get(self.block_of(tag))?;
        let index = block.partition_point(|run| run.end_tag() <= tag);
        block.get(index).filter(|run| run.first_tag <= tag)
    }

    /// The run with a tag, or else the next one.
    pub(super) fn at_or_after(&self, tag: u64) -> Option<&Outstanding> {
        let at = self.block_of(tag);
        let block = self.blocks.get(at)?;
        let index = block.partition_point(|run| run.end_tag() <= tag);
        block.get(index).or_else(|| self.blocks.get(at + 1)?.front())
    }

    /// Takes out the delivery with a tag.
    pub(super) fn take_one(&mut self, tag: u64) -> Option<Outstanding> {
        // Most clients acknowledge in the order of their deliveries.
        let first = self.blocks.front_mut().and_then(VecDeque::front_mut);
        if let Some(run) = first.filter(|run| run.first_tag == tag && run.count > 1) {
            return Some(run.split_front(1));
        }
        let at = self.block_of(tag);
        let block = self.blocks.get_mut(at)?;
        let index = block.partition_point(|run| run.end_tag() <= tag);
        let run = block.get_mut(index).filter(|run| run.first_tag <= tag)?;
        if run.count == 1 {
            let one = block.remove(index);
            self.remove_if_empty(at);
            return one;
        }
        let before = (tag - run.first_tag) as u32;
        if before == 0 {
            return Some(run.split_front(1));
        }
        let front = run.split_front(before);
        let one = run.split_front(1);
        if run.count == 0 {
            *run = front;
        } else {
            block.insert(index, front);
            self.split_if_long(at);
        }
        Some(one)
    }

    /// Adds a run anywhere.
    pub(super) fn insert(&mut self, run: Outstanding) {
        let at = self.block_of(run.first_tag);
        let Some(block) = self.blocks.get_mut(at) else { return self.push_back(run) };
        let index = block.partition_point(|other| other.first_tag < run.first_tag);
        block.insert(index, run);
        self.split_if_long(at);
    }

    /// The block that has a tag, or would have it.
    #[inline]
    fn block_of(&self, tag: u64) -> usize {
        if self.blocks.len() < 2 {
            return 0;
        }
        let begins_before =
            |block: &VecDeque<Outstanding>| block.front().is_some_and(|run| run.first_tag <= tag);
        self.blocks.partition_point(begins_before).saturating_sub(1)
    }

    fn remove_if_empty(&mut self, at: usize) {
        if self.blocks.len() > 1 && self.blocks.get(at).is_some_and(VecDeque::is_empty) {
            self.blocks.remove(at);
        }
    }

    fn split_if_long(&mut self, at: usize) {
        if let Some(block) = self.blocks.get_mut(at).filter(|block| block.len() > BLOCK_RUNS) {
            let upper = block.split_off(BLOCK_RUNS / 2);
            self.blocks.insert(at + 1, upper);
        }
    }
}

impl IntoIterator for Runs {
    type Item = Outstanding;
    type IntoIter = std::iter::Flatten<std::collections::vec_deque::IntoIter<VecDeque<Outstanding>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.blocks.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use posthouse_vhosts::queue::handle::testing::queue;
    use proptest::prelude::*;

    use super::super::{DeliveryMark, Unacked};
    use super::*;
    use crate::session::consuming::deadlines::NEVER_MS;

    #[derive(Clone, Debug)]
    enum Command {
        /// Deliveries, whose messages follow those before or not.
        Push {
            count: u32,
            gap: bool,
        },
        /// The nth of the outstanding ones is settled, `0` for the first and 999 for the last.
        One(usize),
        /// This many are settled one by one, each somewhere else.
        Scattered(usize),
        Through(usize),
        /// Some are settled one by one and put back, as when a transaction is rolled back.
        RolledBack(usize),
    }

    fn command() -> impl Strategy<Value = Command> {
        prop_oneof![
            6 => (1u32..3_000, any::<bool>()).prop_map(|(count, gap)| Command::Push { count, gap }),
            3 => (0usize..1_000).prop_map(Command::One),
            3 => (1usize..2_000).prop_map(Command::Scattered),
            2 => (0usize..1_000).prop_map(Command::Through),
            2 => (1usize..1_000).prop_map(Command::RolledBack),
        ]
    }

    /// Unacknowledged deliveries, and beside them the message of each tag.
    struct Both {
        unacked: Unacked,
        plain: BTreeMap<u64, u64>,
    }

    impl Both {
        fn tag_at(&self, thousandth: usize) -> Option<u64> {
            self.plain.keys().nth(thousandth * self.plain.len() / 1_000).copied()
        }

        fn take(&mut self, tag: u64) -> Outstanding {
            let one = self.unacked.take_one(tag).expect("it is outstanding");
            assert_eq!((one.first_tag, one.count, Some(one.first_seq)), (tag, 1, self.plain.remove(&tag)));
            assert!(self.unacked.take_one(tag).is_none(), "{tag} was taken twice");
            one
        }

        fn scattered(&self, count: usize) -> Vec<u64> {
            let step = (self.plain.len() / count).max(1);
            let mut tags: Vec<u64> = self.plain.keys().copied().step_by(step).take(count).collect();
            // From both ends in turn.
            let late = tags.split_off(tags.len() / 2);
            let pairs = late.iter().rev().zip(tags.iter().chain(std::iter::repeat(&0)));
            let mut seen = std::collections::BTreeSet::new();
            pairs
                .flat_map(|(&late, &early)| [late, early])
                .filter(|&tag| tag > 0 && seen.insert(tag))
                .collect()
        }

        fn check(&self) {
            let runs: Vec<_> = self.unacked.runs.iter().collect();
            let numbers = |run: &&Outstanding| {
                let run = (*run).clone();
                (0..u64::from(run.count)).map(move |nth| (run.first_tag + nth, run.first_seq + nth))
            };
            assert!(runs.iter().flat_map(numbers).eq(self.plain.iter().map(|(&tag, &seq)| (tag, seq))));
            let blocks = &self.unacked.runs.blocks;
            let bounds = if blocks.len() > 1 { 1..=BLOCK_RUNS } else { 0..=BLOCK_RUNS };
            assert!(blocks.iter().all(|block| bounds.contains(&block.len())));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn runs_match_a_plain_map(commands in prop::collection::vec(command(), 1..40)) {
            let queue = queue();
            let mut both = Both { unacked: Unacked::default(), plain: BTreeMap::new() };
            let mut next_seq = 0;
            for command in commands {
                match command {
                    Command::Push { count, gap } => {
                        let first_tag = both.unacked.next_tags(count);
                        let first_seq = next_seq + u64::from(gap);
                        next_seq = first_seq + u64::from(count);
                        both.plain.extend((first_tag..).zip(first_seq..next_seq));
                        let (queue, consumer, due_ms) = (queue.clone(), None, NEVER_MS);
                        let mark = DeliveryMark::default();
                        let run = Outstanding { first_tag, count, first_seq, queue, consumer, mark, due_ms };
                        both.unacked.push(run);
                    }
                    Command::One(thousandth) => {
                        both.tag_at(thousandth).into_iter().for_each(|tag| drop(both.take(tag)));
                    }
                    Command::Scattered(count) => {
                        both.scattered(count).into_iter().for_each(|tag| drop(both.take(tag)));
                    }
                    Command::Through(thousandth) => {
                        let Some(tag) = both.tag_at(thousandth) else { continue };
                        let mut taken = Vec::new();
                        prop_assert!(both.unacked.take_through(tag, |run| taken.push(run)));
                        let left = both.plain.split_off(&(tag + 1));
                        let gone = std::mem::replace(&mut both.plain, left);
                        let count = taken.iter().map(|run| u64::from(run.count)).sum::<u64>();
                        prop_assert_eq!(count, gone.len() as u64);
                        prop_assert!(taken.iter().all(|run| gone[&run.first_tag] == run.first_seq));
                    }
                    Command::RolledBack(count) => {
                        let tags = both.scattered(count);
                        let mut runs: Vec<_> = tags.into_iter().map(|tag| both.take(tag)).collect();
                        both.plain.extend(runs.iter().map(|run| (run.first_tag, run.first_seq)));
                        runs.sort_unstable_by_key(|run| run.first_tag);
                        both.unacked.put_back(runs);
                    }
                }
                both.check();
            }
        }
    }
}
