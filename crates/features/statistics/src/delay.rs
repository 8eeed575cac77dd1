//! How long messages wait in queues, and in which of them that matters.

use posthouse_model::queue_kind::QueueKind;
use posthouse_vhosts::monitoring::counts::{Counts, RATE_MS};

use crate::QueueStats;
use crate::history::History;

/// A queue counts as published to if a message arrived within this window.
const PUBLISHED_MS: u64 = 60_000;

impl QueueStats {
    /// Arrival and removal rates; none for streams, whose messages stay.
    pub fn pace(&self) -> Option<Pace> {
        (self.kind != QueueKind::Stream).then(|| Pace::of(&self.messages()))
    }

    /// How long a message that arrives now has to wait: infinite while none is removed, and none in streams.
    pub fn delay_seconds(&self) -> Option<f64> {
        self.pace().map(|pace| pace.delay_seconds().unwrap_or(f64::INFINITY))
    }

    /// Whether the queue has no consumer, and needs one. Streams, and messages for disconnected MQTT clients, may wait.
    pub fn lacks_consumer(&self) -> bool {
        self.consumers == 0 && self.kind != QueueKind::Stream && !self.queue.role.needs_no_consumer()
    }

    /// Whether its messages are consumed, or were until its consumers were lost. Queues that only collect messages,
    /// such as dead letters, are not.
    fn is_consumed(&self) -> bool {
        let Counts { deliver, deliver_no_ack, .. } = self.counts();
        self.consumers > 0 || deliver + deliver_no_ack > 0 && self.is_published_to() && self.lacks_consumer()
    }

    /// Whether the queue is in use: it has consumers, or lacks them and messages arrive or were taken since the start.
    /// Not only queues that are consumed, because after a restart of the broker consumers may be missing that were
    /// there before.
    pub fn is_used(&self) -> bool {
        let counts = self.counts();
        let has_traffic = || counts.delivered() + counts.get_empty > 0 || self.is_published_to();
        self.consumers > 0 || self.lacks_consumer() && has_traffic()
    }

    fn is_published_to(&self) -> bool {
        self.messages().rate(PUBLISHED_MS, |counts| counts.publish) > 0.0
    }
}

/// Estimates how long messages wait in a queue: its length divided by the rate at which messages are removed. The
/// estimate grows at most as fast as time passes, so it is finite while consumers are stopped, and a short burst does
/// not look like a long delay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Delay {
    /// In milliseconds.
    pub longest_ms: u64,
}

impl Delay {
    /// Updates the delay of a queue; `before` is the previous estimate and its time.
    pub(super) fn of(messages: &History<Counts>, before: Option<(Self, u64)>) -> Self {
        if messages.counts.ready == 0 {
            return Self::default();
        }
        let bound_ms = before
            .map_or(0, |(delay, seen_ms)| delay.longest_ms + messages.taken_ms().saturating_sub(seen_ms));
        let expected_ms = Pace::of(messages).delay_seconds().map(|seconds| (seconds * 1_000.0) as u64);
        Self { longest_ms: expected_ms.unwrap_or(u64::MAX).min(bound_ms) }
    }

    /// Returns the longest delay of the queues that are consumed.
    pub(super) fn longest(queues: &[QueueStats]) -> Self {
        let delayed =
            queues.iter().filter(|queue| queue.delay.longest_ms > 0 && queue.kind != QueueKind::Stream);
        delayed.filter(|queue| queue.is_consumed()).map(|queue| queue.delay).max().unwrap_or_default()
    }
}

/// A queue's arrival and removal rates, per second over [`RATE_MS`], and the waiting times derived from them.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Pace {
    /// Messages in the queue.
    pub length: u64,
    /// Arrivals per second.
    pub arriving: f64,
    /// Removals per second, for any reason.
    pub departing: f64,
    /// Unacknowledged messages.
    unacknowledged: u64,
    /// Acknowledgements per second.
    acknowledging: f64,
}

impl Pace {
    pub(super) fn of(history: &History<Counts>) -> Self {
        Self {
            length: history.counts.messages(),
            arriving: history.rate(RATE_MS, |counts| counts.publish),
            departing: history.rate(RATE_MS, Counts::departed),
            unacknowledged: history.counts.unacknowledged,
            acknowledging: history.rate(RATE_MS, |counts| counts.ack),
        }
    }

    /// How long a message that arrives now has to wait; none while no message is removed.
    pub fn delay_seconds(&self) -> Option<f64> {
        self.seconds(self.departing)
    }

    /// Time until the queue is empty at the current rates; none while it grows.
    pub fn empty_in_seconds(&self) -> Option<f64> {
        self.seconds(self.departing - self.arriving)
    }

    /// Average time from delivery to acknowledgement; none while consumers acknowledge nothing.
    pub fn processing_seconds(&self) -> Option<f64> {
        (self.acknowledging > 0.0).then(|| self.unacknowledged as f64 / self.acknowledging)
    }

    /// Whether more messages arrive than are removed.
    pub fn is_growing(&self) -> bool {
        self.arriving > self.departing
    }

    fn seconds(&self, rate: f64) -> Option<f64> {
        match self.length {
            0 => Some(0.0),
            length => (rate > 0.0).then(|| length as f64 / rate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delays after each second in which so many messages arrive and leave.
    fn followed(seconds: impl IntoIterator<Item = (u64, u64)>) -> Vec<u64> {
        let (mut publish, mut ack) = (0, 0);
        let mut messages = History::new(0, Counts::default());
        let mut delay = Delay::of(&messages, None);
        let delays = (1..).zip(seconds).map(|(second, (published, acked))| {
            (publish, ack) = (publish + published, ack + acked);
            let before = (delay, messages.taken_ms());
            let counts = Counts { ready: publish - ack, publish, ack, ..Counts::default() };
            messages = messages.next(second * 1_000, counts);
            delay = Delay::of(&messages, Some(before));
            delay.longest_ms
        });
        delays.collect()
    }

    #[test]
    fn delay_follows_from_length_and_departures() {
        let steady = std::iter::once((100, 0)).chain(std::iter::repeat_n((10, 10), 60));
        assert_eq!(followed(steady).last(), Some(&10_000));
    }

    #[test]
    fn delay_grows_while_no_message_is_removed() {
        let stuck = followed(std::iter::repeat_n((10, 0), 60));
        assert_eq!((stuck[9], stuck[59]), (10_000, 60_000));
        let freed = followed(std::iter::repeat_n((10, 0), 60).chain([(0, 600)]));
        assert_eq!(freed.last(), Some(&0));
    }

    fn paced(published_a_second: u64, acknowledged_a_second: u64) -> Pace {
        let counts = |second: u64| {
            let (publish, ack) = (1_000 + second * published_a_second, second * acknowledged_a_second);
            Counts { ready: publish - ack, publish, ack, ..Counts::default() }
        };
        let first = History::new(0, counts(0));
        Pace::of(&(1..=100).fold(first, |history, second| history.next(second * 1_000, counts(second))))
    }

    #[test]
    fn shrinking_queue_has_a_time_until_empty() {
        let pace = paced(4, 8);
        assert_eq!((pace.length, pace.arriving, pace.is_growing()), (600, 4.0, false));
        assert_eq!((pace.delay_seconds(), pace.empty_in_seconds()), (Some(75.0), Some(150.0)));
    }

    #[test]
    fn processing_time_follows_from_unacknowledged_messages() {
        let counts = |second: u64| Counts { unacknowledged: 20, ack: second * 10, ..Counts::default() };
        let history = (1..=10).fold(History::new(0, counts(0)), |all, at| all.next(at * 1_000, counts(at)));
        assert_eq!(Pace::of(&history).processing_seconds(), Some(2.0));
    }

    #[test]
    fn queue_that_grows_is_never_empty() {
        let pace = paced(10, 0);
        assert_eq!((pace.is_growing(), pace.delay_seconds(), pace.empty_in_seconds()), (true, None, None));
    }

    #[test]
    fn empty_queue_has_no_delay() {
        let pace = Pace::of(&History::new(0, Counts::default()));
        assert_eq!((pace.delay_seconds(), pace.empty_in_seconds()), (Some(0.0), Some(0.0)));
        assert_eq!(pace.processing_seconds(), None);
    }
}
