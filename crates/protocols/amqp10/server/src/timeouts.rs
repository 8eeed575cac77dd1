//! Consumer timeouts.
//!
//! As in RabbitMQ, the broker requeues an overdue delivery and tells the client that it is released. The consumer is
//! then paused until the client has settled all such deliveries, which shows that it works again. If that takes longer
//! than the grace period, the link is closed, so that a client which has lost a delivery does not wait for ever.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use posthouse_amqp10::composites::performatives::Disposition;
use posthouse_amqp10::composites::states::{Released, State};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::overdue::TooSlow;
use posthouse_vhosts::clock::uptime_ms;

use super::connection::Connection;

/// The paused consumers of a session, by slot.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<u32, Pause>);

struct Pause {
    /// The consumer, with the released deliveries that its client has yet to settle.
    consumer: TooSlow,
    /// The uptime at which the link is closed.
    closes_at_ms: u64,
    /// Whether the consumer has made way for the other consumers of its queue.
    has_made_way: bool,
}

impl Pauses {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, slot: u32) -> bool {
        self.0.contains_key(&slot)
    }

    pub(super) fn forget(&mut self, slot: u32) {
        self.0.remove(&slot);
    }

    /// Lets other consumers take the place of a paused one, once that holds no deliveries.
    #[cold]
    pub(super) fn make_way(&mut self, client: &Client, consuming: &mut Consuming<u32>, slot: u32) {
        if let Some(pause) = self.0.get_mut(&slot).filter(|pause| !pause.has_made_way)
            && consuming.consumer(slot).is_some_and(|consumer| consumer.unacked == 0)
        {
            pause.has_made_way = true;
            consuming.rejoin(client, slot, true);
        }
    }
}

impl Connection {
    /// Releases the deliveries that were not settled in time, and closes the links whose grace period is over.
    pub(super) fn handle_timeouts(&mut self) {
        self.consuming.forget_deadline(&self.client);
        for channel in self.sessions.channels() {
            self.release_overdue(channel);
            self.close_unresponsive(channel);
        }
    }

    fn release_overdue(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        let grace_ms = self.client.broker.settings().defaults.consumer_timeout_grace_ms;
        for consumer in self.consuming.requeue_overdue(&self.client, &mut session.deliveries) {
            session.shares.note_returned(consumer.tags.last().unwrap_or(0));
            if grace_ms != Some(0) {
                self.consuming.log_timeout(&self.client, &consumer, "paused");
                for tags in consumer.tags.iter() {
                    session.outgoing.send_in_order(&mut self.out, &released(tags, false));
                }
            }
            self.consuming.schedule_consumer(consumer.slot);
            if let Some(pause) = session.pauses.0.get_mut(&consumer.slot) {
                consumer.tags.iter().for_each(|(first, last)| pause.consumer.tags.insert(first, last));
                continue;
            }
            let closes_at_ms = grace_ms.map_or(u64::MAX, |grace_ms| uptime_ms() + grace_ms);
            session.pauses.0.insert(consumer.slot, Pause { consumer, closes_at_ms, has_made_way: false });
        }
    }

    fn close_unresponsive(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        let (pauses, now_ms) = (&mut session.pauses.0, uptime_ms());
        let expired: Vec<_> = pauses.extract_if(.., |_, pause| pause.closes_at_ms <= now_ms).collect();
        pauses.values().for_each(|pause| self.consuming.await_deadline(&self.client, pause.closes_at_ms));
        for (slot, Pause { consumer, .. }) in expired {
            self.consuming.log_timeout(&self.client, &consumer, "cancelled");
            if let Some(at) = self.link_of(slot) {
                let why = format!("a delivery was not settled within {} ms", consumer.timeout_ms);
                self.fail_link(at, &Fault::new(condition::DETACH_FORCED, why));
            }
        }
    }

    /// Handles the client's outcome for the released deliveries among `tags`, and resumes the consumers that have no
    /// more of them. A client that waits for the broker to settle first learns that its outcome had no effect.
    #[cold]
    pub(super) fn settle_released(&mut self, channel: u16, tags: &RangeInclusive<u64>, is_settled: bool) {
        let Some(session) = self.sessions.get(channel).filter(|_| !tags.is_empty()) else { return };
        let (first, last) = (*tags.start(), *tags.end());
        let grace_ms = self.client.broker.settings().defaults.consumer_timeout_grace_ms;
        session.pauses.0.retain(|&slot, pause| {
            for tags in pause.consumer.tags.within(first, last).filter(|_| !is_settled) {
                session.outgoing.send_in_order(&mut self.out, &released(tags, true));
            }
            // A client that is working through its prefetched messages gets more time.
            if pause.consumer.tags.take_within(first, last) > 0
                && let Some(grace_ms) = grace_ms
            {
                pause.closes_at_ms = uptime_ms() + grace_ms;
            }
            if !pause.consumer.tags.is_empty() {
                return true;
            }
            if pause.has_made_way {
                self.consuming.rejoin(&self.client, slot, false);
            }
            self.consuming.schedule_consumer(slot);
            false
        });
    }
}

/// The broker's outcome for a range of tags. A delivery's id is its tag minus one.
fn released((first, last): (u64, u64), settled: bool) -> Disposition<'static> {
    let (first, last) = ((first - 1) as u32, (first < last).then_some((last - 1) as u32));
    Disposition { is_receiver: false, first, last, settled, state: Some(State::Released(Released {})) }
}
