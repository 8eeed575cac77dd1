//! Messages that clients of a node hold, by queue.

use std::collections::BTreeMap;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_queue::chunks::ranges::SeqRanges;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Held {
    queues: BTreeMap<QueueId, SeqRanges>,
}

impl Held {
    /// Adds messages. Some may be there already.
    pub(super) fn add(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) {
        let missing = self.missing(queue, ranges);
        let held = self.queues.entry(queue).or_default();
        missing.iter().for_each(|&(first, last)| held.insert(first, last));
    }

    /// Returns the given messages that are not held.
    pub(super) fn missing(&self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)> {
        let Some(held) = self.queues.get(&queue) else { return ranges.to_vec() };
        let mut missing = Vec::new();
        for &(first, last) in ranges {
            let mut next = Some(first);
            for (from, to) in held.within(first, last) {
                missing.extend(next.filter(|&next| next < from).map(|next| (next, from - 1)));
                next = to.checked_add(1);
            }
            missing.extend(next.filter(|&next| next <= last).map(|next| (next, last)));
        }
        missing
    }

    /// Returns the given messages that are held.
    pub(super) fn among(&self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)> {
        let Some(held) = self.queues.get(&queue) else { return Vec::new() };
        ranges.iter().flat_map(|&(first, last)| held.within(first, last)).collect()
    }

    /// Removes and returns the given messages that are held.
    pub(super) fn take(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)> {
        let Some(held) = self.queues.get_mut(&queue) else { return Vec::new() };
        let mut taken = Vec::new();
        for &(first, last) in ranges {
            taken.extend(held.within(first, last));
            held.take_within(first, last);
        }
        if held.is_empty() {
            self.queues.remove(&queue);
        }
        taken
    }

    /// Iterates over all held messages.
    pub(super) fn iter(&self) -> impl Iterator<Item = (QueueId, Vec<(Seq, Seq)>)> + '_ {
        self.queues.iter().map(|(&queue, held)| (queue, held.iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const QUEUE: QueueId = QueueId(7);

    fn set(ranges: &[(Seq, Seq)]) -> BTreeSet<Seq> {
        ranges.iter().flat_map(|&(first, last)| first..=last).collect()
    }

    proptest! {
        #[test]
        fn held_is_a_set(changes in prop::collection::vec((any::<bool>(), 0..30u64, 0..9u64), 0..20)) {
            let (mut held, mut expected) = (Held::default(), BTreeSet::new());
            for (adds, first, more) in changes {
                let ranges = [(first, first + more)];
                let changed = set(&ranges);
                let there: BTreeSet<Seq> = changed.intersection(&expected).copied().collect();
                let missing: BTreeSet<Seq> = changed.difference(&expected).copied().collect();
                prop_assert_eq!(set(&held.missing(QUEUE, &ranges)), missing);
                if adds {
                    held.add(QUEUE, &ranges);
                    expected.extend(changed);
                } else {
                    prop_assert_eq!(set(&held.take(QUEUE, &ranges)), there);
                    expected.retain(|seq| !changed.contains(seq));
                }
            }
            let all: Vec<_> = held.iter().collect();
            prop_assert_eq!(all.len(), usize::from(!expected.is_empty()));
            prop_assert_eq!(all.first().map(|(_, ranges)| set(ranges)).unwrap_or_default(), expected);
        }
    }
}
