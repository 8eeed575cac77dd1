//! Due times of many messages, in any order, in eight bytes each.
//!
//! Messages are stored in blocks by number, and each block is indexed by its earliest time. So finding due messages
//! costs a scan of one block, and memory does not depend on whether neighbours have the same time.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::ids::{self, Seq};
use posthouse_model::queue_record::delays::DelayRange;

use crate::chunks::times::NEVER_MS;

/// Messages of a block.
const BLOCK: usize = 256;

/// An entry's low bits are its time, in milliseconds since the Unix epoch: enough for 8,900 years. The others are the
/// message's number less the block's first.
const TIME_BITS: u32 = 48;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

#[derive(Debug, Default)]
pub(crate) struct DueTimes {
    /// By the number of the first message that they ever had.
    blocks: BTreeMap<Seq, Block>,
    /// The earliest time of each block, and which it is.
    due: BTreeSet<(u64, Seq)>,
}

/// Entries in ascending order; never empty but while it is changed.
#[derive(Debug)]
struct Block {
    entries: Vec<u64>,
    earliest_ms: u64,
}

impl Block {
    fn find_earliest(&self) -> u64 {
        self.entries.iter().map(|entry| entry & TIME_MASK).min().unwrap_or(NEVER_MS)
    }
}

fn delta(entry: u64) -> u64 {
    entry >> TIME_BITS
}

impl DueTimes {
    /// Returns whether no message has a time.
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns the earliest time; [`NEVER_MS`] when there is none.
    #[inline]
    pub(crate) fn next_ms(&self) -> u64 {
        self.due.first().map_or(NEVER_MS, |&(at_ms, _)| at_ms)
    }

    /// Returns its memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let entries: usize = self.blocks.values().map(|block| block.entries.capacity()).sum();
        let of_block = size_of::<(Seq, Block)>() + size_of::<(u64, Seq)>();
        // Nodes of the trees are two thirds full.
        entries * size_of::<u64>() + self.blocks.len() * of_block * 3 / 2
    }

    /// Adds a message that comes after all others.
    pub(crate) fn push(&mut self, seq: Seq, at_ms: u64) {
        let at_ms = at_ms.min(TIME_MASK);
        let has_capacity = |first: Seq, block: &Block| {
            block.entries.len() < BLOCK && seq - first < 1 << (u64::BITS - TIME_BITS)
        };
        let first = match self.blocks.last_key_value() {
            Some((&first, block)) if has_capacity(first, block) => first,
            _ => seq,
        };
        let block = self.blocks.entry(first).or_insert(Block { entries: Vec::new(), earliest_ms: NEVER_MS });
        debug_assert!(block.entries.last().is_none_or(|&entry| first + delta(entry) < seq));
        block.entries.push((seq - first) << TIME_BITS | at_ms);
        if block.entries.len() == BLOCK {
            block.entries.shrink_to_fit();
        }
        let earliest_ms = block.earliest_ms.min(at_ms);
        self.note_earliest(first, earliest_ms);
    }

    /// Returns the messages among `first..=last` with their times, in order.
    pub(crate) fn within(&self, first: Seq, last: Seq) -> impl Iterator<Item = (Seq, u64)> + '_ {
        let start = self.blocks.range(..=first).next_back().map_or(first, |(&start, _)| start);
        self.blocks.range(start..=last.max(start)).flat_map(move |(&start, block)| {
            let from = block.entries.partition_point(|&entry| start + delta(entry) < first);
            let entries = block.entries[from..].iter();
            let entries = entries.map(move |&entry| (start + delta(entry), entry & TIME_MASK));
            entries.take_while(move |&(seq, _)| seq <= last)
        })
    }

    /// Returns them as ranges of consecutive messages with the same time.
    pub(crate) fn ranges(&self, first: Seq, last: Seq) -> impl Iterator<Item = DelayRange> + '_ {
        let mut entries = self.within(first, last).peekable();
        std::iter::from_fn(move || {
            let (first, due_ms) = entries.next()?;
            let mut last = first;
            while entries.next_if_eq(&(last + 1, due_ms)).is_some() {
                last += 1;
            }
            Some(DelayRange { first, last, due_ms })
        })
    }

    /// Returns them as ranges of consecutive messages, whatever their times.
    pub(crate) fn runs(&self, first: Seq, last: Seq) -> impl Iterator<Item = (Seq, Seq)> + '_ {
        let mut entries = self.within(first, last).map(|(seq, _)| seq).peekable();
        std::iter::from_fn(move || {
            let first = entries.next()?;
            let mut last = first;
            while entries.next_if_eq(&(last + 1)).is_some() {
                last += 1;
            }
            Some((first, last))
        })
    }

    /// Removes the due messages of one block and appends them to `runs`. Returns false if none is due.
    pub(crate) fn take_due(&mut self, now_ms: u64, runs: &mut Vec<(Seq, Seq)>) -> bool {
        let Some(&(_, first)) = self.due.first().filter(|&&(at_ms, _)| at_ms <= now_ms) else { return false };
        self.take_from(first, runs, |_, at_ms| at_ms <= now_ms);
        true
    }

    /// Removes `first..=last` and appends the removed messages to `runs`.
    pub(crate) fn take_within(&mut self, first: Seq, last: Seq, runs: &mut Vec<(Seq, Seq)>) {
        let start = self.blocks.range(..=first).next_back().map_or(first, |(&start, _)| start);
        let touched: Vec<Seq> = self.blocks.range(start..=last.max(start)).map(|(&start, _)| start).collect();
        for start in touched {
            self.take_from(start, runs, |seq, _| (first..=last).contains(&seq));
        }
    }

    fn take_from(&mut self, start: Seq, runs: &mut Vec<(Seq, Seq)>, is_taken: impl Fn(Seq, u64) -> bool) {
        let Some(block) = self.blocks.get_mut(&start) else { return };
        let before = block.entries.len();
        block.entries.retain(|&entry| {
            let seq = start + delta(entry);
            let is_taken = is_taken(seq, entry & TIME_MASK);
            if is_taken {
                ids::join(runs, seq, seq);
            }
            !is_taken
        });
        if block.entries.len() == before {
            return;
        }
        if block.entries.len() < block.entries.capacity() / 2 {
            block.entries.shrink_to_fit();
        }
        let earliest_ms = block.find_earliest();
        self.note_earliest(start, earliest_ms);
        if earliest_ms == NEVER_MS {
            self.blocks.remove(&start);
        }
    }

    fn note_earliest(&mut self, first: Seq, earliest_ms: u64) {
        let Some(block) = self.blocks.get_mut(&first) else { return };
        let before_ms = std::mem::replace(&mut block.earliest_ms, earliest_ms);
        if before_ms == earliest_ms {
            return;
        }
        self.due.remove(&(before_ms, first));
        if earliest_ms != NEVER_MS {
            self.due.insert((earliest_ms, first));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap as Plain;

    use proptest::prelude::*;

    use crate::delivery::delays::due_times::*;

    #[test]
    fn a_million_messages_with_times_in_any_order_take_ten_bytes_each() {
        let mut times = DueTimes::default();
        for seq in 0..1_000_000u64 {
            times.push(seq, 1 << 40 | seq.wrapping_mul(0x9e37_79b9) & 0xffff_ffff);
        }
        assert!(times.memory_bytes() < 10_000_000, "{}", times.memory_bytes());
    }

    #[derive(Clone, Debug)]
    enum Op {
        Push(u64, Vec<u64>),
        Take(u64, u64),
        Due(u64),
    }

    proptest! {
        #![proptest_config(crate::test_cases())]

        #[test]
        fn agrees_with_an_entry_per_message(
            ops in prop::collection::vec(
                prop_oneof![
                    3 => (prop_oneof![9 => 0u64..3, 1 => Just(1 << 20)], prop::collection::vec(0u64..50, 1..300))
                        .prop_map(|(gap, times)| Op::Push(gap, times)),
                    2 => (0u64..2_000, 0u64..400).prop_map(|(first, more)| Op::Take(first, first + more)),
                    2 => (0u64..50).prop_map(Op::Due),
                ],
                1..30,
            )
        ) {
            let (mut times, mut plain, mut next) = (DueTimes::default(), Plain::<Seq, u64>::new(), 0);
            let flat = |runs: &[(Seq, Seq)]| runs.iter().flat_map(|&(a, b)| a..=b).collect::<Vec<_>>();
            for op in ops {
                let mut runs = Vec::new();
                match op {
                    Op::Push(gap, all) => {
                        next += gap;
                        for at_ms in all {
                            times.push(next, at_ms);
                            plain.insert(next, at_ms);
                            next += 1;
                        }
                    }
                    Op::Take(first, last) => {
                        let expected: Vec<_> = plain.range(first..=last).map(|(&s, &t)| (s, t)).collect();
                        prop_assert_eq!(times.within(first, last).collect::<Vec<_>>(), expected.clone());
                        times.take_within(first, last, &mut runs);
                        prop_assert_eq!(flat(&runs), expected.iter().map(|&(seq, _)| seq).collect::<Vec<_>>());
                        plain.retain(|seq, _| !(first..=last).contains(seq));
                    }
                    Op::Due(now_ms) => {
                        while times.take_due(now_ms, &mut runs) {}
                        let mut taken = flat(&runs);
                        taken.sort_unstable();
                        let due = plain.iter().filter(|(_, at_ms)| **at_ms <= now_ms).map(|(&seq, _)| seq);
                        prop_assert_eq!(taken, due.collect::<Vec<_>>());
                        plain.retain(|_, at_ms| *at_ms > now_ms);
                    }
                }
                prop_assert_eq!(times.next_ms(), plain.values().min().copied().unwrap_or(NEVER_MS));
                prop_assert_eq!(times.is_empty(), plain.is_empty());
                prop_assert_eq!(times.due.len(), times.blocks.len());
                let all: Vec<Seq> = plain.keys().copied().collect();
                let runs: Vec<_> = times.runs(0, Seq::MAX).collect();
                prop_assert_eq!(flat(&runs), all.clone());
                prop_assert!(runs.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0));
                let ranges: Vec<_> = times.ranges(0, Seq::MAX).collect();
                let of_ranges = ranges.iter().flat_map(|r| (r.first..=r.last).map(|seq| (seq, r.due_ms)));
                prop_assert_eq!(of_ranges.collect::<Vec<_>>(), plain.clone().into_iter().collect::<Vec<_>>());
            }
        }
    }
}
