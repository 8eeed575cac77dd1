//! Keeps a producer's second batch from overtaking a first one that was refused.
//!
//! A partition takes any sequence from a producer that it does not know, as after its topic was made anew. So if this
//! node begins to lead between two batches that are under way, the first would be out of order when it is repeated.

use std::collections::HashMap;

use posthouse_kafka::batch::Producer;

/// How long later batches may still come from a client that has not seen the refusal.
pub(super) const WAIT_MS: u64 = 5_000;

/// The partitions that a connection remembers.
const PARTITIONS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct FirstBatches {
    /// When each producer's first batch for a partition of a topic was refused.
    refused: HashMap<(u64, String, i32), u64>,
}

impl FirstBatches {
    /// Notes a refusal after which the producer repeats its batch.
    pub(super) fn note_refusal(&mut self, producer: Producer, (topic, number): (&str, i32), now_ms: u64) {
        if self.refused.len() >= PARTITIONS_MAX {
            self.refused.clear();
        }
        if producer.first_sequence == 0 {
            self.refused.insert((producer.id, topic.to_owned(), number), now_ms);
        }
    }

    /// Whether a batch must be refused for now, because the first one has yet to come again.
    pub(super) fn is_early(&mut self, producer: Producer, (topic, number): (&str, i32), now_ms: u64) -> bool {
        if self.refused.is_empty() {
            return false;
        }
        let key = (producer.id, topic.to_owned(), number);
        let is_recent = self.refused.get(&key).is_some_and(|at_ms| now_ms < at_ms + WAIT_MS);
        let is_early = is_recent && producer.first_sequence != 0;
        if !is_early {
            self.refused.remove(&key);
        }
        is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_batches_wait_for_the_first_or_for_a_while() {
        let batch = |first_sequence| Producer { id: 1, epoch: 0, first_sequence, is_transactional: false };
        let mut first = FirstBatches::default();
        for (number, sequence) in [(0, 0), (1, 0), (2, 7)] {
            first.note_refusal(batch(sequence), ("t", number), 0);
        }
        assert_eq!(
            [5, 0, 5].map(|sequence| first.is_early(batch(sequence), ("t", 0), 1)),
            [true, false, false]
        );
        assert_eq!([1, WAIT_MS].map(|now_ms| first.is_early(batch(5), ("t", 1), now_ms)), [true, false]);
        assert!(!first.is_early(batch(9), ("t", 2), 1), "the partition checks a producer that it knows");
    }
}
