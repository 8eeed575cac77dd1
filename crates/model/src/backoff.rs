//! Growing pauses between attempts.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Pauses that double from the shortest to the longest.
#[derive(Clone, Debug)]
pub struct Backoff {
    range: RangeInclusive<Duration>,
    last: Option<Duration>,
}

impl Backoff {
    /// Begins with the shortest.
    pub const fn new(range: RangeInclusive<Duration>) -> Self {
        Self { range, last: None }
    }

    /// Returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.last.map_or(*self.range.start(), |last| last.saturating_mul(2));
        *self.last.insert(pause.min(*self.range.end()))
    }

    /// Returns the pause after a connection that `lasted` so long. One that outlasted the longest pause starts over.
    pub fn after(&mut self, lasted: Duration) -> Duration {
        if lasted > *self.range.end() {
            self.reset();
        }
        self.next_pause()
    }

    /// Starts over.
    pub fn reset(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_a_connection_lasts() {
        let seconds = Duration::from_secs;
        let mut backoff = Backoff::new(seconds(1)..=seconds(6));
        let pauses = [0, 0, 5, 0, 0, 7].map(|lasted| backoff.after(seconds(lasted)));
        assert_eq!(pauses, [1, 2, 4, 6, 6, 1].map(seconds));
    }
}
