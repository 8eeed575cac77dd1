//! Keeps a producer from being blamed for a gap in its sequences that this node has caused.
//!
//! If the node begins to lead between two batches that are under way, it refuses the first, and finds the second out of
//! order. librdkafka would then begin a new epoch, in which no partition recognizes the batches that it repeats.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use posthouse_kafka::ErrorCode::{NotLeaderOrFollower, OutOfOrderSequenceNumber, RequestTimedOut};
use posthouse_kafka::batch::Refusal;

use super::first_batches::WAIT_MS;

/// What a connection's responses have asked to be sent again.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    expected_until_ms: AtomicU64,
}

impl Gaps {
    /// Returns what the producer is told. Refusals must come in the order of their responses.
    pub(super) fn excuse(&self, refusal: Refusal, now_ms: u64) -> Refusal {
        match refusal.code {
            NotLeaderOrFollower | RequestTimedOut => self.expected_until_ms.store(now_ms + WAIT_MS, Relaxed),
            OutOfOrderSequenceNumber if now_ms < self.expected_until_ms.load(Relaxed) => {
                return Refusal::new(NotLeaderOrFollower, "an earlier batch must be sent again first");
            }
            _ => {}
        }
        refusal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_excused_only_for_a_while_after_a_refusal() {
        let gaps = Gaps::default();
        let told = |code, now_ms| gaps.excuse(Refusal::new(code, ""), now_ms).code;
        assert_eq!(told(OutOfOrderSequenceNumber, 0), OutOfOrderSequenceNumber);
        assert_eq!(told(NotLeaderOrFollower, 0), NotLeaderOrFollower);
        assert_eq!(told(OutOfOrderSequenceNumber, WAIT_MS - 1), NotLeaderOrFollower);
        assert_eq!(told(OutOfOrderSequenceNumber, WAIT_MS), OutOfOrderSequenceNumber);
    }
}
