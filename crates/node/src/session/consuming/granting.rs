//! Credit that a client grants, in place of a prefetch: each delivery uses up one, and settling renews none. Such a
//! client may also ask when its queue has nothing more for it, how much it has, and whether the consumer is active.

use std::task::Poll;

use posthouse_model::errors::BrokerError;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::outlook::Outlook;
use posthouse_queue::delivery::run::{Run, TakeEnd};

use super::consumers::Consumer;
use super::deliveries::Deliveries;
use super::settling::Verdict;
use super::subscribing::Decision;
use super::{Consuming, Subscription};
use crate::broker::Broker;
use crate::cluster::remote::deliver;
use crate::session::client::Client;

/// The search for the end of what a queue has for a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Unsought,
    Sought,
    Reached,
}

impl<W> Consumer<W> {
    /// What it may expect of a queue that has a single active consumer, as far as is known. It is scheduled whenever it
    /// becomes active or inactive.
    pub fn watch(&self, client: &Client) -> Outlook {
        deliver::watch(&client.broker, &self.queue, self.id)
    }

    /// How many more messages it could get, if that is known. It is scheduled when a leader's answer comes.
    pub fn available(&self, client: &Client) -> Poll<Option<u64>> {
        deliver::available(&client.broker, &self.queue, self.id)
    }

    /// Uses up credit for the runs of a turn that ended so. Returns whether another turn must follow.
    #[inline]
    pub(super) fn note_turn(&mut self, broker: &Broker, end: TakeEnd, runs: &[Run]) -> bool {
        if let Some(granted) = &mut self.granted {
            *granted = granted.saturating_sub(runs.iter().map(|run| run.count).sum());
        }
        if self.end != End::Sought || end != TakeEnd::Parked {
            return end == TakeEnd::Limit;
        }
        // A consumer that shares its queue is also parked when only its turn is over.
        if runs.is_empty() && deliver::is_exhausted(broker, &self.queue, self.id) {
            self.end = End::Reached;
        }
        !runs.is_empty()
    }
}

impl<W> Consuming<W> {
    /// Like [`Self::subscribe`], for a consumer that gets only what is [granted](Self::grant).
    ///
    /// # Errors
    /// As [`Self::subscribe`].
    pub fn subscribe_without_credit(
        &mut self,
        client: &Client,
        deliveries: &mut Deliveries,
        new: Subscription,
        writer: W,
    ) -> Result<(u32, Decision), BrokerError> {
        self.add_consumer(client, deliveries, new, Some(0), writer)
    }

    /// Makes its queue skip a consumer that is about to end.
    pub fn block(&mut self, client: &Client, slot: u32) {
        self.consumers.get_mut(slot).into_iter().for_each(|consumer| consumer.block(&client.broker));
    }

    /// Ends a consumer, and requeues its outstanding deliveries.
    pub fn withdraw(&mut self, client: &Client, deliveries: &mut Deliveries, slot: u32, why: Return) {
        // It must get nothing that is requeued, and an auto-delete queue must exist until then.
        self.block(client, slot);
        let all = 1..=deliveries.unacked.last_tag();
        for run in deliveries.unacked.take_all(all, |run| run.consumer == Some(slot)) {
            self.settle(client, deliveries, &run, Verdict::Return(why));
        }
        self.unsubscribe(client, deliveries, slot);
    }

    /// Sets how many more messages a consumer may get. Its queue learns of that when it is served next.
    pub fn grant(&mut self, slot: u32, messages: u32) {
        if let Some(consumer) = self.consumers.get_mut(slot) {
            // The highest number stands for no limit.
            consumer.granted = Some(messages.min(u32::MAX - 1));
        }
    }

    /// Ends a consumer's credit, also at a leader, so that the next message goes to a consumer that asks for it.
    pub fn revoke_credit(&mut self, client: &Client, slot: u32) {
        if let Some(consumer) = self.consumers.get_mut(slot) {
            consumer.granted = Some(0);
            deliver::revoke_credit(&client.broker, &consumer.queue, consumer.id);
        }
    }

    /// Begins to find out when the queue has nothing more for a consumer: see [`Self::is_at_end`].
    pub fn seek_end(&mut self, client: &Client, slot: u32) {
        if let Some(consumer) = self.consumers.get_mut(slot) {
            consumer.end = End::Sought;
            deliver::probe(&client.broker, &consumer.queue, consumer.id);
            self.consumers.schedule_consumer(slot);
        }
    }

    /// Whether a consumer had credit and found nothing, at some time after the last [`Self::seek_end`]. Messages on
    /// disk and at a leader count. The answer changes only while the consumer is [served](Self::serve).
    pub fn is_at_end(&mut self, slot: u32) -> bool {
        self.consumers.get_mut(slot).is_some_and(|consumer| consumer.end == End::Reached)
    }

    /// Stops seeking the end.
    pub fn forget_end(&mut self, slot: u32) {
        if let Some(consumer) = self.consumers.get_mut(slot) {
            consumer.end = End::Unsought;
        }
    }
}
