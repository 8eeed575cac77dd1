//! How fast a connection publishes, and how long it waits for the broker.

use std::time::Duration;

/// From this rate on, messages that are due are written together; below, each is written alone and timed exactly.
const ALONE_PER_SECOND: f64 = 20_000.0;

/// How long the broker may make no progress reading or confirming after the stop.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// Messages per second; as many as possible if `None`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Pace(pub(super) Option<f64>);

impl Pace {
    /// Returns how many messages the rate allows now that `sent` were sent, or how long until the next.
    pub(super) fn due(self, sent: u64, elapsed_nanos: u64) -> (u64, Duration) {
        let Some(rate) = self.0 else { return (u64::MAX, Duration::ZERO) };
        let due = (elapsed_nanos as f64 * rate / 1e9) as u64 + 1;
        if due > sent {
            return (if rate < ALONE_PER_SECOND { 1 } else { due - sent }, Duration::ZERO);
        }
        let next_nanos = sent as f64 / rate * 1e9;
        (0, Duration::from_nanos((next_nanos - elapsed_nanos as f64).max(1.0) as u64))
    }
}
