//! Which consumer of a node has which of its held messages. A new leader needs that for single active consumers and
//! message groups. The attempts of each delivery tell a new leader whether its requeue was counted.

use std::collections::BTreeMap;

use posthouse_model::ids::{QueueId, Seq, join};
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_queue::delivery::consumers::ConsumerId;

#[derive(Default, Debug)]
pub(super) struct Holders {
    /// Disjoint runs, by their first messages.
    runs: BTreeMap<(QueueId, Seq), HeldRun>,
}

#[derive(Clone, Copy, Debug)]
struct HeldRun {
    last: Seq,
    consumer: ConsumerId,
    attempts: Attempts,
}

impl Holders {
    /// Gives messages to a consumer, even if another one had them.
    pub(super) fn add(&mut self, queue: QueueId, delivered: AttemptRange, consumer: ConsumerId) {
        let AttemptRange { first, last, attempts } = delivered;
        self.remove(queue, &[(first, last)], |_, _| {});
        self.runs.insert((queue, first), HeldRun { last, consumer, attempts });
    }

    /// Forgets messages, and passes each run of them to `removed`, in no particular order.
    pub(super) fn remove(
        &mut self,
        queue: QueueId,
        ranges: &[(Seq, Seq)],
        mut removed: impl FnMut(AttemptRange, ConsumerId),
    ) {
        for &(first, last) in ranges {
            while let Some((&(_, from), &run)) = self.runs.range((queue, 0)..=(queue, last)).next_back()
                && run.last >= first
            {
                match from < first {
                    true => self.runs.insert((queue, from), HeldRun { last: first - 1, ..run }),
                    false => self.runs.remove(&(queue, from)),
                };
                if run.last > last {
                    self.runs.insert((queue, last + 1), run);
                }
                let part =
                    AttemptRange { first: first.max(from), last: last.min(run.last), attempts: run.attempts };
                removed(part, run.consumer);
            }
        }
    }

    pub(super) fn by_consumer(&self) -> BTreeMap<(QueueId, ConsumerId), Vec<(Seq, Seq)>> {
        let mut all = BTreeMap::new();
        for (&(queue, first), &HeldRun { last, consumer, .. }) in &self.runs {
            join(all.entry((queue, consumer)).or_default(), first, last);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_message_has_its_last_holder(
            changes in prop::collection::vec((0..2u64, 0..30u64, 0..9u64, prop::option::of(0..3u64)), 0..20),
        ) {
            let (mut holders, mut expected) = (Holders::default(), BTreeMap::new());
            for (queue, first, more, consumer) in changes {
                let (queue, last) = (QueueId(queue), first + more);
                match consumer {
                    Some(consumer) => {
                        holders.add(queue, AttemptRange { first, last, attempts: Attempts::default() }, consumer)
                    }
                    None => holders.remove(queue, &[(first, last)], |_, _| {}),
                }
                expected.extend((first..=last).map(|seq| ((queue, seq), consumer)));
            }
            for ((queue, consumer), ranges) in holders.by_consumer() {
                for seq in ranges.into_iter().flat_map(|(first, last)| first..=last) {
                    prop_assert_eq!(expected.remove(&(queue, seq)), Some(Some(consumer)));
                }
            }
            prop_assert!(expected.values().all(Option::is_none));
        }
    }
}
