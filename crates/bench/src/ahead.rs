//! Limits how far publishers run ahead of subscribers: a broker may drop messages for slow subscribers.

use std::time::Duration;

use super::shared::Shared;

/// How often a publisher checks whether subscribers have caught up.
pub(crate) const LOOK_AGAIN: Duration = Duration::from_micros(50);

/// Messages that subscribers have not received after this time count as dropped by the broker.
const DROPPED_AFTER_NANOS: u64 = 200_000_000;

/// How many deliveries all publishers may be ahead of subscribers.
pub(crate) struct Ahead<'a> {
    /// The limit, in deliveries.
    max: u64,
    /// How many subscribers get each message, by publisher.
    readers: &'a [u64],
    /// Deliveries that will not come.
    dropped: u64,
    /// The delivery count when it last changed, and the time of that change.
    last: (u64, u64),
}

impl<'a> Ahead<'a> {
    /// Creates a limit of `max` deliveries, for publishers with so many subscribers each.
    pub(crate) fn new(max: u64, readers: &'a [u64]) -> Self {
        Self { max, readers, dropped: 0, last: (0, 0) }
    }

    /// Returns how many more messages a publisher may send.
    pub(crate) fn capacity(&mut self, shared: &Shared, nanos: u64) -> u64 {
        let consumed = shared.totals().consumed;
        let counters = shared.producers.iter().zip(self.readers);
        let expected: u64 = counters.map(|(counters, readers)| counters.published.get() * readers).sum();
        if consumed != self.last.0 {
            self.last = (consumed, nanos);
        } else if nanos - self.last.1 > DROPPED_AFTER_NANOS {
            self.dropped = expected.saturating_sub(consumed);
        }
        let most = self.readers.iter().copied().max().unwrap_or(1).max(1);
        match expected.saturating_sub(consumed + self.dropped) {
            // One message may have more subscribers than the limit.
            0 => (self.max / most).max(1),
            behind => self.max.saturating_sub(behind) / most,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_messages_do_not_stop_publishers() {
        let shared = Shared::new(1, 1, 0);
        shared.producers[0].published.set(10);
        let mut ahead = Ahead::new(10, &[1]);
        assert_eq!(ahead.capacity(&shared, 1), 0);
        shared.consumers[0].set(4);
        assert_eq!(ahead.capacity(&shared, 2), 4);
        assert_eq!(ahead.capacity(&shared, 3 + DROPPED_AFTER_NANOS), 10);
    }
}
