//! Sends the consumers of a remainder to its successor.
//!
//! Sessions attach their consumers to the successor themselves, in no particular order. Where the first consumer
//! becomes the single active one, each is therefore sent only when the one before has arrived.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::support::sort::ColdSort;
use posthouse_queue::delivery::single_active::Activity;
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::queue::handle::{QueueHandle, QueueState};
use posthouse_vhosts::queue::update::update;

use crate::broker::Broker;

/// How long the next consumer waits for the one before, whose client may have left.
const ARRIVAL_TIME: Duration = Duration::from_secs(5);

/// Whether a queue promises that certain messages are never with two consumers at once.
pub fn keeps_consumers_apart(state: &mut QueueState) -> bool {
    state.machine.consumers().is_single_active()
        || state.machine.queue().is_some_and(|queue| queue.has_groups())
}

/// The consumers that a remainder has removed, and whose sessions do not know that yet.
#[derive(Default)]
pub struct Line {
    waiting: VecDeque<ConsumerWaker>,
    /// How many consumers the successor had when the last one was sent, and when that was.
    sent: Option<(usize, Instant)>,
}

impl Line {
    /// Removes the consumers of a remainder. If their order does not matter, they are sent at once.
    pub fn take_from(&mut self, broker: &Broker, former: &Arc<QueueHandle>) {
        if former.lock().machine.consumers().iter().next().is_none() {
            return;
        }
        // A node that does not know the successor yet would cancel its clients' consumers.
        broker.shared_definitions().inspect(|definitions| definitions.wait_until_spread());
        update(broker.services(), former, |state, effects| {
            let all = state.machine.consumers();
            let mut consumers: Vec<_> =
                all.iter().map(|(id, consumer)| (all.activity(id), id, consumer.waker.clone())).collect();
            // The lowest id has waited longest.
            let place =
                |(activity, id, _): &(Activity, u64, ConsumerWaker)| (*activity == Activity::Waiting, *id);
            consumers.cold_sort_by(|one, other| place(one).cmp(&place(other)));
            for (activity, id, waker) in consumers {
                state.machine.remove_consumer(id, &mut Vec::new());
                match activity {
                    Activity::Up => effects.cancelled.push(waker),
                    Activity::SingleActive | Activity::Waiting => self.waiting.push_back(waker),
                }
            }
        });
    }

    /// Sends the next consumer if its turn has come. Returns whether all have been sent.
    pub fn advance(&mut self, broker: &Broker, successor: &Arc<QueueHandle>) -> bool {
        if self.waiting.is_empty() {
            return true;
        }
        let Some(arrived) = broker.count_consumers(successor) else { return false };
        if self.sent.is_none_or(|(before, at)| arrived > before || at.elapsed() > ARRIVAL_TIME) {
            self.waiting.pop_front().inspect(ConsumerWaker::cancelled);
            self.sent = Some((arrived, Instant::now()));
        }
        self.waiting.is_empty()
    }

    /// Tells all sessions at once, because the successor was deleted.
    pub fn dismiss(&mut self) {
        self.waiting.drain(..).for_each(|waker| waker.cancelled());
    }
}
