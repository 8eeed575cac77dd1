//! Keeps the order of a schedule while a target changes its leader or group.
//!
//! A commit fails at once then, unlike a lane, which waits. So its messages keep their due times for a while, and are
//! tried again before any later ones.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::commit::parts::{PATIENCE, Place};

/// How long they do, since they may hold up messages for other targets.
const PATIENCE_MS: u64 = PATIENCE.as_millis() as u64;

/// Postponed messages are tried more often than this, so a longer time without failures ends an outage.
const QUIET_MS: u64 = 2_000;

/// For each place, the time from the first to the last of a row of failed steps. Failures that name no place count as
/// one more.
#[derive(Debug, Default)]
pub struct Outages(BTreeMap<Option<Place>, Range<u64>>);

impl Outages {
    /// Notes a step, and the absent places if it has failed. Returns whether its messages keep their due times.
    pub fn note(&mut self, step_ms: Range<u64>, failure: Option<&[Place]>) -> bool {
        let failed: Vec<Option<Place>> = match failure {
            None => Vec::new(),
            Some([]) => vec![None],
            Some(absent) => absent.iter().copied().map(Some).collect(),
        };
        let is_young = |outage: &Range<u64>| outage.end < outage.start + PATIENCE_MS;
        self.0.retain(|_, outage| {
            // The step has included the failed messages, unless they were postponed.
            let has_ended = is_young(outage) && failed.is_empty();
            !has_ended && (outage.start..outage.end + QUIET_MS).contains(&step_ms.start)
        });
        for &place in &failed {
            self.0.entry(place).or_insert(step_ms.clone()).end = step_ms.end;
        }
        failed.iter().any(|place| is_young(&self.0[place]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_holds_up_messages_once() {
        let mut outages = Outages::default();
        let mut step = |at_ms, has_failed: bool| outages.note(at_ms..at_ms + 1, has_failed.then_some(&[]));
        assert!(step(0, true) && step(1_500, true) && !step(1_600, false));
        assert!(step(2_000, true) && step(3_500, true) && !step(5_000, true));
        assert!(!step(5_500, false) && !step(6_000, true), "the target is still away");
        assert!(step(9_000, true));
    }

    #[test]
    fn place_that_stays_away_uses_up_no_patience_of_another() {
        let mut outages = Outages::default();
        let mut step = |at_ms, absent: &[Place]| outages.note(at_ms..at_ms + 1, Some(absent));
        let (first, second) = (Place::Group(1), Place::Group(2));
        assert!(step(0, &[first]) && step(1_500, &[first]) && !step(3_000, &[first]));
        assert!(step(4_000, &[first, second]) && step(5_500, &[first, second]));
        assert!(!step(7_000, &[first, second]));
    }
}
