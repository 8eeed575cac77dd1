//! Makes a producer repeat the batches that were under way behind one that this node has refused for now.
//!
//! If the node begins to lead between two batches, the second finds a gap in the sequences. A partition that does not
//! know the producer would take it, and the first would be out of order when it is repeated. Any other partition calls
//! the second out of order, and librdkafka would begin a new epoch, in which no partition recognizes what it repeats.

use std::collections::HashMap;

use posthouse_kafka::ErrorCode::{
    NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber, RequestTimedOut, UnknownTopicId,
    UnknownTopicOrPartition,
};
use posthouse_kafka::batch::{Producer, Refusal};

/// How long later batches may still come from a client that has not seen the refusal.
const WAIT_MS: u64 = 5_000;

/// The partitions that a connection remembers.
const PARTITIONS_MAX: usize = 16_384;

/// What a connection has been asked to send again.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// Until when each producer's first batch for a partition is awaited, by the name or id of its topic.
    first_batches: HashMap<(u64, Vec<u8>, i32), u64>,
    /// Until when any batch is awaited.
    until_ms: u64,
}

/// Whether a producer repeats its batch after this refusal.
pub(super) fn leaves_gap(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        NotLeaderOrFollower | RequestTimedOut | NotEnoughReplicas | UnknownTopicOrPartition | UnknownTopicId
    )
}

fn too_early() -> Refusal {
    Refusal::new(NotLeaderOrFollower, "an earlier batch must be sent again first")
}

impl Gaps {
    /// Notes a batch that has not reached its partition, and will be repeated.
    pub(super) fn note(&mut self, producer: Producer, (topic, number): (&[u8], i32), now_ms: u64) {
        if self.first_batches.len() >= PARTITIONS_MAX {
            self.first_batches.clear();
        }
        if producer.first_sequence == 0 {
            self.first_batches.insert((producer.id, topic.to_owned(), number), now_ms + WAIT_MS);
        }
    }

    /// Refuses a batch that would overtake its producer's first one.
    pub(super) fn admit(
        &mut self,
        producer: Producer,
        (topic, number): (&[u8], i32),
        now_ms: u64,
    ) -> Result<(), Refusal> {
        if self.first_batches.is_empty() {
            return Ok(());
        }
        let key = (producer.id, topic.to_owned(), number);
        if producer.first_sequence != 0
            && self.first_batches.get(&key).is_some_and(|until_ms| now_ms < *until_ms)
        {
            return Err(too_early());
        }
        self.first_batches.remove(&key);
        Ok(())
    }

    /// Returns what the producer is told. Refusals must come in the order of their responses.
    pub(super) fn excuse(&mut self, refusal: Refusal, now_ms: u64) -> Refusal {
        if leaves_gap(&refusal) {
            self.until_ms = now_ms + WAIT_MS;
        }
        if refusal.code == OutOfOrderSequenceNumber && now_ms < self.until_ms { too_early() } else { refusal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_batches_wait_for_the_first_or_for_a_while() {
        let batch = |first_sequence| Producer { id: 1, epoch: 0, first_sequence, is_transactional: false };
        let mut gaps = Gaps::default();
        for (number, sequence) in [(0, 0), (1, 0), (2, 7)] {
            gaps.note(batch(sequence), (b"t", number), 0);
        }
        let mut waits =
            |sequence, number, now_ms| gaps.admit(batch(sequence), (b"t", number), now_ms).is_err();
        assert_eq!([5, 0, 5].map(|sequence| waits(sequence, 0, 1)), [true, false, false]);
        assert_eq!([1, WAIT_MS].map(|now_ms| waits(5, 1, now_ms)), [true, false]);
        assert!(!waits(9, 2, 1), "the partition checks a producer that it knows");
    }

    #[test]
    fn gap_is_excused_only_for_a_while_after_a_refusal() {
        for cause in [NotLeaderOrFollower, UnknownTopicOrPartition] {
            let mut gaps = Gaps::default();
            let mut told = |code, now_ms| gaps.excuse(Refusal::new(code, ""), now_ms).code;
            assert_eq!(told(OutOfOrderSequenceNumber, 0), OutOfOrderSequenceNumber);
            assert_eq!(told(cause, 0), cause);
            assert_eq!(told(OutOfOrderSequenceNumber, WAIT_MS - 1), NotLeaderOrFollower);
            assert_eq!(told(OutOfOrderSequenceNumber, WAIT_MS), OutOfOrderSequenceNumber);
        }
    }
}
