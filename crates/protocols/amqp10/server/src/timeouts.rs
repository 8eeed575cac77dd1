//! Consumer timeouts, and the pause after a rollback.
//!
//! As in RabbitMQ, the broker requeues an overdue delivery and tells the client that it is released. The consumer is
//! then paused until the client has settled all such deliveries, which shows that it works again. If that takes longer
//! than the grace period, the link is closed, so that a client which has lost a delivery does not wait for ever.
//!
//! After a rollback, ActiveMQ's client waits, and then tries the same messages again. Without such a pause, a consumer
//! whose database is down would use up the redeliveries of all messages in its queue at the same time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use posthouse_amqp10::composites::performatives::Disposition;
use posthouse_amqp10::composites::states::{Released, State};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_model::queue_settings::presets::ACTIVEMQ_REDELIVERY_DELAY_MS;
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::overdue::TooSlow;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_vhosts::clock::uptime_ms;

use super::connection::Connection;

/// Longer than the delay of the messages, so that they are ready again before the consumer takes later ones.
const ROLLBACK_PAUSE_MS: u64 = ACTIVEMQ_REDELIVERY_DELAY_MS + 100;

/// The paused consumers of a session, by slot.
#[derive(Default)]
pub(super) struct Pauses {
    timed_out: BTreeMap<u32, Pause>,
    /// With the uptime at which each one resumes.
    rolled_back: BTreeMap<u32, u64>,
}

struct Pause {
    /// The consumer, with the released deliveries that its client has yet to settle.
    consumer: TooSlow,
    /// The uptime at which the link is closed.
    closes_at_ms: u64,
    /// Whether the consumer has made way for the other consumers of its queue.
    has_made_way: bool,
}

impl Pauses {
    /// Whether no consumer has timed out.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.timed_out.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, slot: u32) -> bool {
        self.timed_out.contains_key(&slot) || self.rolled_back.contains_key(&slot)
    }

    pub(super) fn forget(&mut self, slot: u32) {
        self.timed_out.remove(&slot);
        self.rolled_back.remove(&slot);
    }

    /// Pauses the consumer of deliveries that are rolled back, if their queue asks for that.
    pub(super) fn note_rollback(
        &mut self,
        client: &Client,
        consuming: &mut Consuming<u32>,
        run: &Outstanding,
    ) {
        let slot = run.consumer.filter(|slot| !self.rolled_back.contains_key(slot));
        if let Some(slot) = slot.filter(|_| run.queue.pauses_after_rollback()) {
            let resumes_at_ms = uptime_ms() + ROLLBACK_PAUSE_MS;
            self.rolled_back.insert(slot, resumes_at_ms);
            consuming.await_deadline(client, resumes_at_ms);
            // Its queue must learn that it has no credit.
            consuming.schedule_consumer(slot);
        }
    }

    /// Lets other consumers take the place of a paused one, once that holds no deliveries.
    #[cold]
    pub(super) fn make_way(&mut self, client: &Client, consuming: &mut Consuming<u32>, slot: u32) {
        if let Some(pause) = self.timed_out.get_mut(&slot).filter(|pause| !pause.has_made_way)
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
            self.resume_rolled_back(channel);
        }
    }

    fn resume_rolled_back(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        let (pauses, now_ms) = (&mut session.pauses.rolled_back, uptime_ms());
        for (slot, _) in pauses.extract_if(.., |_, resumes_at_ms| *resumes_at_ms <= now_ms) {
            self.consuming.schedule_consumer(slot);
        }
        pauses.values().for_each(|resumes_at_ms| self.consuming.await_deadline(&self.client, *resumes_at_ms));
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
            if let Some(pause) = session.pauses.timed_out.get_mut(&consumer.slot) {
                consumer.tags.iter().for_each(|(first, last)| pause.consumer.tags.insert(first, last));
                continue;
            }
            let closes_at_ms = grace_ms.map_or(u64::MAX, |grace_ms| uptime_ms() + grace_ms);
            session
                .pauses
                .timed_out
                .insert(consumer.slot, Pause { consumer, closes_at_ms, has_made_way: false });
        }
    }

    fn close_unresponsive(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        let (pauses, now_ms) = (&mut session.pauses.timed_out, uptime_ms());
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
        session.pauses.timed_out.retain(|&slot, pause| {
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
