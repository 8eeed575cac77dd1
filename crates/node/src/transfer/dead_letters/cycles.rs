//! Queues whose dead letters wait for each other's capacity.
//!
//! A queue that rejects publishes counts its waiting dead letters. If those go to the queue itself, or to one whose
//! dead letters return here, all are full and none has capacity before another one has. So such dead letters are
//! exchanged: as many are moved out of each queue as into it, whatever its limit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_queue::admission::limits::Capacity;
use posthouse_queue::removal::moves::stalled::Line;
use posthouse_vhosts::queue::capacity::Reservations;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;

/// More capacity than any queue has: reserving it makes the queue full for publishers and other moves.
const EVERYTHING: Capacity = Capacity { messages: 1 << 40, bytes: 1 << 56 };

/// Queues of which each has dead letters that wait for the next one, and the last one for the first.
pub(super) struct Cycle {
    queues: Vec<Arc<QueueHandle>>,
    /// Keeps others from taking the capacity that moving messages free.
    _closed: Reservations,
}

impl Cycle {
    /// Finds the shortest cycle that `source` is part of.
    pub(super) fn of(vhost: &VirtualHost, source: &Arc<QueueHandle>) -> Option<Self> {
        // Each queue that was found, and the one that led to it.
        let mut found: BTreeMap<QueueId, Arc<QueueHandle>> = BTreeMap::new();
        let mut next = VecDeque::from([source.clone()]);
        while let Some(queue) = next.pop_front() {
            let obstacles: Vec<QueueId> = queue
                .lock()
                .machine
                .queue()
                .map(|machine| machine.blocking_queues().collect())
                .unwrap_or_default();
            if obstacles.contains(&source.id) {
                return Some(Self::ending_with(queue, source, &found));
            }
            for id in obstacles {
                if !found.contains_key(&id)
                    && let Some(obstacle) = vhost.queue_by_id(id)
                {
                    found.insert(id, queue.clone());
                    next.push_back(obstacle);
                }
            }
        }
        None
    }

    fn ending_with(
        last: Arc<QueueHandle>,
        source: &Arc<QueueHandle>,
        found: &BTreeMap<QueueId, Arc<QueueHandle>>,
    ) -> Self {
        let mut queues = vec![last];
        while let Some(queue) = queues.last().filter(|queue| queue.id != source.id)
            && let Some(before) = found.get(&queue.id)
        {
            queues.push(before.clone());
        }
        queues.reverse();
        let mut closed = Reservations::default();
        for queue in &queues {
            closed.reserve(queue, &mut queue.lock().machine, EVERYTHING);
        }
        Self { queues, _closed: closed }
    }

    /// Each queue with the one that its dead letters wait for.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&Arc<QueueHandle>, QueueId)> {
        let next = self.queues.iter().cycle().skip(1);
        self.queues.iter().zip(next).map(|(queue, next)| (queue, next.id))
    }

    /// How many messages of each queue can be exchanged.
    pub(super) fn messages(&self) -> u64 {
        let waiting = self.pairs().map(|(queue, next)| {
            queue.lock().machine.queue().map_or(0, |machine| machine.messages_in_line(Line::Behind(next)))
        });
        waiting.min().unwrap_or(0)
    }
}
