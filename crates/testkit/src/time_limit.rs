//! Scenarios with steps that must fit into a TTL, a delay or a timeout, on a machine that may stall at any time.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

/// A scenario that fails with a limit this long is not repeated.
const LONGEST_MS: i32 = 15_000;

/// The time that the steps between [`Self::start`] and [`Self::stop`] may take.
#[derive(Debug)]
pub struct TimeLimit {
    /// The limit in milliseconds, from which the scenario derives its TTLs, delays and timeouts.
    pub ms: i32,
    started: Option<Instant>,
    is_exceeded: bool,
}

/// Runs a scenario with a limit of `shortest_ms`. If it fails after its steps exceeded the limit, its assertions did
/// not apply, and it runs again with four times the limit. Every other failure fails the test at once.
pub fn repeat_if_slow(shortest_ms: i32, scenario: impl Fn(&mut TimeLimit)) {
    let mut ms = shortest_ms;
    loop {
        let mut limit = TimeLimit { ms, started: None, is_exceeded: false };
        let Err(failure) = catch_unwind(AssertUnwindSafe(|| scenario(&mut limit))) else { return };
        limit.measure();
        if !limit.is_exceeded || ms >= LONGEST_MS {
            resume_unwind(failure);
        }
        ms *= 4;
    }
}

impl TimeLimit {
    /// Returns the limit.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.ms.unsigned_abs().into())
    }

    /// Starts measuring, or starts again after a step that renews the time, such as a heartbeat.
    pub fn start(&mut self) {
        self.measure();
        self.started = Some(Instant::now());
    }

    /// Stops measuring. Ends the run if the limit is exceeded, so that it does not wait for an event that cannot come.
    #[track_caller]
    pub fn stop(&mut self) {
        self.measure();
        assert!(!self.is_exceeded, "the steps took more than {} ms", self.ms);
    }

    fn measure(&mut self) {
        // The broker counts whole milliseconds.
        let took = self.started.take().map(|started| started.elapsed() + Duration::from_millis(2));
        self.is_exceeded |= took >= Some(self.duration());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn slow_scenario_is_repeated_with_a_longer_limit() {
        let last_ms = Cell::new(0);
        repeat_if_slow(5, |limit| {
            last_ms.set(limit.ms);
            limit.start();
            std::thread::sleep(Duration::from_millis(10));
            limit.stop();
        });
        assert!(last_ms.get() >= 20);
    }

    #[test]
    #[should_panic(expected = "failed with 5 ms")]
    fn failure_within_the_limit_is_not_repeated() {
        repeat_if_slow(5, |limit| panic!("failed with {} ms", limit.ms));
    }
}
