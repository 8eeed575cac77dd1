//! Keeps the order of a schedule while a target changes its leader or group.
//!
//! A commit fails at once then, unlike a lane, which waits. So its messages keep their due times for a while, and are
//! tried again before any later ones.

use std::ops::Range;

/// How long they do, since they may hold up messages for other targets.
const PATIENCE_MS: u64 = 3_000;

/// Postponed messages are tried more often than this, so a longer time without failures ends an outage.
const QUIET_MS: u64 = 2_000;

/// The time from the first to the last of a row of failed steps.
#[derive(Debug, Default)]
pub(super) struct Outage(Option<Range<u64>>);

impl Outage {
    /// Notes a step, and whether a target failed in it. Returns whether its messages keep their due times.
    pub(super) fn note(&mut self, step_ms: Range<u64>, has_failed: bool) -> bool {
        if !has_failed {
            // The step has included the failed messages, unless they were postponed.
            self.0.take_if(|outage| outage.end < outage.start + PATIENCE_MS);
            return false;
        }
        let ongoing =
            self.0.take().filter(|outage| (outage.start..outage.end + QUIET_MS).contains(&step_ms.start));
        let first_ms = ongoing.map_or(step_ms.start, |outage| outage.start);
        self.0 = Some(first_ms..step_ms.end);
        step_ms.end < first_ms + PATIENCE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_holds_up_messages_once() {
        let mut outage = Outage::default();
        let mut step = |at_ms, has_failed| outage.note(at_ms..at_ms + 1, has_failed);
        assert!(step(0, true) && step(1_500, true) && !step(1_600, false));
        assert!(step(2_000, true) && step(3_500, true) && !step(5_000, true));
        assert!(!step(5_500, false) && !step(6_000, true), "the target is still away");
        assert!(step(9_000, true));
    }
}
