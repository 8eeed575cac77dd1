//! Times by the clock of a primary's node, in which a standby says how old its copy is.
//!
//! An age would miss the time that its request is under way, and the clocks of two sites may differ. So a node's
//! answers have a reading of its clock, and the standby counts from there as if the answer had taken no time. That
//! makes the copy look older by the answer's transit, and never younger.

use std::sync::LazyLock;
use std::time::Duration;

use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::random::Random;
use serde::{Deserialize, Serialize};

/// Tells this process's clock from those of earlier runs and of other nodes.
static RUN: LazyLock<u64> = LazyLock::new(|| Random::seeded().next_number());

/// A time by the monotonic clock of one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Moment {
    run: u64,
    /// Negative before the run.
    ms: i64,
}

impl Moment {
    pub(super) fn now() -> Self {
        Self { run: *RUN, ms: uptime_ms() as i64 }
    }

    /// Converts a time of another clock, which showed `arrived_ms` when this reading arrived. Both are milliseconds.
    /// The result is never too late.
    #[must_use]
    pub fn convert(self, arrived_ms: u64, time_ms: u64) -> Self {
        // One less, because `arrived_ms` is rounded down.
        let ms =
            self.ms.saturating_add_unsigned(time_ms).saturating_sub_unsigned(arrived_ms).saturating_sub(1);
        Self { ms, ..self }
    }

    /// Returns how long ago it is, rounded up; `None` if it is of another run.
    pub(super) fn age(self) -> Option<Duration> {
        let now = Self::now();
        let ms = now.ms.saturating_sub(self.ms).saturating_add(1).max(0);
        (self.run == now.run).then(|| Duration::from_millis(ms.unsigned_abs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converted_time_is_early_by_the_transit_of_the_reading() {
        let at = |ms| Moment { run: 1, ms };
        // The other clock is 70,000 ahead, and the reading has taken 300.
        assert_eq!(at(1_000).convert(71_300, 72_000), at(1_699));
        assert_eq!(at(1_000).convert(71_300, 65_000), at(-5_301));
    }

    #[test]
    fn only_a_moment_of_this_run_has_an_age() {
        let earlier = Moment::now().convert(9_000, 4_000);
        assert!(earlier.age().unwrap() > Duration::from_secs(5));
        assert_eq!(Moment { run: !earlier.run, ..earlier }.age(), None);
    }
}
