//! The pauses between attempts to connect.

use std::hash::{BuildHasher, RandomState};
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
    pub fn new(range: RangeInclusive<Duration>) -> Self {
        Self { range, last: None }
    }

    /// Returns the pause after a connection that `lasted` so long. One that outlasted the longest pause starts over.
    /// The pause is shortened by up to a half at random, so that clients do not all come back at once.
    pub fn after(&mut self, lasted: Duration) -> Duration {
        let pause = match self.last {
            Some(last) if lasted <= *self.range.end() => last * 2,
            _ => *self.range.start(),
        };
        let part = RandomState::new().hash_one(0) % 512;
        *self.last.insert(pause.min(*self.range.end())) / 1024 * (512 + part as u32)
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
    fn pauses_double_until_a_connection_lasts_and_are_spread_over_their_second_half() {
        let seconds = Duration::from_secs;
        let mut backoff = Backoff::new(seconds(1)..=seconds(6));
        let mut shares = Vec::new();
        for (lasted, full) in [(0, 1), (0, 2), (5, 4), (0, 6), (0, 6), (7, 1)] {
            shares.push(backoff.after(seconds(lasted)).div_duration_f64(seconds(full)));
        }
        assert!(shares.iter().all(|share| (0.499..1.0).contains(share)), "{shares:?}");
        assert!(shares.iter().any(|share| (share - shares[0]).abs() > 0.001));
    }
}
