//! Dead letters and scheduled messages that are dropped: counted by reason, and logged once a minute per queue.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_vhosts::queue::handle::{DroppedLetters, QueueHandle};
use tracing::warn;

/// Time between two log lines of a queue.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Limit of queues that are logged within that time. The others are counted all the same.
const QUEUES_MAX: usize = 1_000;

/// Queues that were logged within the last minute, and their drops since.
pub(super) struct Losses {
    /// The log's text, such as `dead letters dropped`.
    event: &'static str,
    queues: BTreeMap<QueueId, Unlogged>,
    /// When each of them may be logged again, in order.
    due: VecDeque<(Instant, QueueId)>,
}

struct Unlogged {
    vhost: Name,
    queue: Name,
    to: Destination,
    dropped: DroppedLetters,
}

/// The destination of dropped messages.
#[derive(Clone, Debug)]
pub(super) struct Destination {
    pub(super) exchange: Name,
    /// The first message's routing key, for scheduled messages only.
    pub(super) routing_key: Option<Name>,
}

impl Losses {
    pub(super) fn new(event: &'static str) -> Self {
        Self { event, queues: BTreeMap::new(), due: VecDeque::new() }
    }

    /// Counts a queue's drops, and logs them unless the queue was logged within the last minute.
    pub(super) fn add(
        &mut self,
        queue: &QueueHandle,
        to: Destination,
        dropped: DroppedLetters,
        now: Instant,
    ) {
        queue.lock().counters.dead_letters_dropped += dropped;
        if let Some(unlogged) = self.queues.get_mut(&queue.id) {
            unlogged.dropped += dropped;
            return;
        }
        if self.queues.len() >= QUEUES_MAX {
            return;
        }
        let (vhost, name) = (queue.definition.vhost.clone(), queue.definition.name.clone());
        let mut first = Unlogged { vhost, queue: name, to, dropped };
        first.log(self.event);
        self.queues.insert(queue.id, first);
        self.due.push_back((now + LOG_EVERY, queue.id));
    }

    /// When the next queue may be logged again.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.due.front().map(|&(at, _)| at)
    }

    /// Logs the drops since the last line, for each queue that is due.
    pub(super) fn log_due(&mut self, now: Instant) {
        while let Some((_, id)) = self.due.pop_front_if(|(at, _)| *at <= now) {
            match self.queues.get_mut(&id) {
                Some(unlogged) if unlogged.dropped.total() > 0 => {
                    unlogged.log(self.event);
                    self.due.push_back((now + LOG_EVERY, id));
                }
                _ => drop(self.queues.remove(&id)),
            }
        }
    }

    /// Logs the rest, because the broker is stopping.
    pub(super) fn log_all(&mut self) {
        let unlogged = std::mem::take(&mut self.queues).into_values();
        let unlogged = unlogged.filter(|unlogged| unlogged.dropped.total() > 0);
        unlogged.for_each(|mut unlogged| unlogged.log(self.event));
    }
}

impl Unlogged {
    fn log(&mut self, event: &str) {
        let DroppedLetters { no_exchange, unroutable, cycle, full } = std::mem::take(&mut self.dropped);
        let Self { vhost, queue, to: Destination { exchange, routing_key }, .. } = self;
        let routing_key = routing_key.as_ref().map(tracing::field::display);
        warn!(%vhost, %queue, %exchange, routing_key, no_exchange, unroutable, cycle, full, "{event}");
    }
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::queue::handle::testing::queue;

    use crate::transfer::losses::*;

    #[test]
    fn drops_are_logged_at_once_and_then_once_a_minute_per_queue() {
        let (mut losses, queue, now) = (Losses::new("dead letters dropped"), queue(), Instant::now());
        let to = || Destination { exchange: Name::truncated("dlx"), routing_key: None };
        let one = DroppedLetters { cycle: 1, ..DroppedLetters::default() };
        let left = |losses: &Losses| losses.queues.get(&queue.id).map(|unlogged| unlogged.dropped.cycle);
        losses.add(&queue, to(), one, now);
        assert_eq!(left(&losses), Some(0), "logged");
        losses.add(&queue, to(), one, now);
        losses.add(&queue, to(), one, now);
        losses.log_due(now + LOG_EVERY / 2);
        assert_eq!((left(&losses), losses.next_at()), (Some(2), Some(now + LOG_EVERY)));
        losses.log_due(now + LOG_EVERY);
        assert_eq!((left(&losses), losses.next_at()), (Some(0), Some(now + 2 * LOG_EVERY)));
        losses.log_due(now + 2 * LOG_EVERY);
        assert_eq!((left(&losses), losses.next_at()), (None, None), "forgotten when it drops no more");
        assert_eq!(queue.lock().counters.dead_letters_dropped.cycle, 3);
    }
}
