//! The consumers of a session, by slot.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_model::field::FieldTable;
use posthouse_model::support::rare::Rare;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_vhosts::connection::reports::ConsumerReport;
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::monitoring::events::Fields;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::subscription_topics::Topic;

use crate::broker::Broker;
use crate::cluster::remote::deliver;
use crate::session::client::Client;
use crate::session::consuming::deliveries::Deliveries;
use crate::session::consuming::granting::End;

/// A consumer of a session. `W` is the protocol's state for writing its deliveries.
#[derive(Debug)]
pub struct Consumer<W> {
    /// Its identity at the queue.
    pub id: ConsumerId,
    /// Its channel.
    pub channel: u16,
    /// Its tag.
    pub tag: Arc<str>,
    /// Its queue.
    pub queue: Arc<QueueHandle>,
    /// Deliveries are settled when they are sent.
    pub no_ack: bool,
    /// The queue refuses other consumers.
    pub(super) is_exclusive: bool,
    /// How many deliveries may be outstanding; 0 for any number.
    pub prefetch: u16,
    /// How many more deliveries its client has granted, if it does so in place of a prefetch.
    pub(super) granted: Option<u32>,
    pub(super) end: End,
    /// Milliseconds it has to acknowledge a delivery, if the consumer sets its own timeout.
    pub timeout_ms: Option<u64>,
    /// Milliseconds that it had for its last delivery with a timeout, its own or its queue's.
    pub(super) last_timeout_ms: u64,
    /// False while its client waits for the queue to accept it.
    pub has_started: bool,
    /// As the client sent them, to be shown.
    pub arguments: Rare<FieldTable>,
    /// Its stream stores its offset.
    pub is_named: bool,
    /// It gets copies of the messages.
    pub browses: bool,
    /// The topics that a subscription had when this browser was admitted to it.
    pub(super) topics: Rare<Vec<Topic>>,
    /// The subscription has got another topic since, which ends the browser.
    pub(super) is_outdated: bool,
    /// Outstanding deliveries.
    pub unacked: u32,
    /// The protocol's state for writing its deliveries.
    pub writer: W,
    /// Whether the queue skips it until it takes messages again.
    pub(super) blocked: bool,
    pub(super) is_in_line: bool,
}

impl<W> Consumer<W> {
    /// Cancels the browser of a subscription that has a new topic, which its user may not be allowed to read. Returns
    /// whether it is cancelled.
    pub(super) fn end_if_outdated(&mut self, client: &Client, slot: u32) -> bool {
        let is_new = |topic: &Topic| !self.topics.contains(topic);
        if !self.topics.is_empty() && client.vhost.topics_of(&self.queue.definition.name).iter().any(is_new) {
            self.is_outdated = true;
            ConsumerWaker::new(client.waker().clone(), slot, self.channel, self.tag.clone()).cancelled();
        }
        self.is_outdated
    }

    /// How many more deliveries it may have, by its own limit and that of its channel.
    pub(super) fn credit_on(&self, deliveries: &Deliveries) -> u32 {
        if let Some(granted) = self.granted {
            return granted;
        }
        match self.prefetch {
            _ if self.no_ack => u32::MAX,
            0 => deliveries.credit(),
            prefetch => u32::from(prefetch).saturating_sub(self.unacked).min(deliveries.credit()),
        }
    }

    /// Makes the queue skip this consumer until it takes messages again.
    pub(super) fn block(&mut self, broker: &Broker) {
        if !self.blocked {
            self.blocked = true;
            deliver::block(broker, &self.queue, self.id);
        }
    }

    /// Describes it for a listing.
    pub fn report(&self) -> ConsumerReport {
        ConsumerReport {
            id: self.id,
            channel: self.channel,
            tag: self.tag.to_string(),
            ack_required: !self.no_ack,
            timeout_ms: self.timeout_ms,
            prefetch: if self.no_ack { 0 } else { self.prefetch },
            arguments: FieldTable::clone(&self.arguments),
        }
    }

    pub(super) fn tell_created(&self, client: &Client) {
        client.emit("consumer.created", |fields| {
            self.fields(fields, client)
                .flag("exclusive", self.is_exclusive)
                .flag("ack_required", !self.no_ack)
                .number("prefetch_count", self.prefetch.into())
                .table("arguments", &self.arguments)
        });
    }

    pub(super) fn emit_deleted(&self, client: &Client) {
        if self.has_started {
            client.emit("consumer.deleted", |fields| self.fields(fields, client));
        }
    }

    fn fields(&self, fields: Fields, client: &Client) -> Fields {
        fields
            .text("consumer_tag", &self.tag)
            .text("channel", &client.channel_pid(self.channel))
            .text("queue", &self.queue.definition.name)
            .text("vhost", &client.info.vhost)
    }
}

/// All consumers of a session, and those whose queue may have messages for them.
#[derive(Debug)]
pub(super) struct Consumers<W> {
    slots: Vec<Option<Box<Consumer<W>>>>,
    free: Vec<u32>,
    ready: VecDeque<u32>,
}

impl<W> Default for Consumers<W> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), ready: VecDeque::new() }
    }
}

impl<W> Consumers<W> {
    /// The slot that the next [`Self::insert`] will use.
    pub(super) fn next_slot(&self) -> u32 {
        self.free.last().copied().unwrap_or(self.slots.len() as u32)
    }

    /// Adds a consumer.
    pub(super) fn insert(&mut self, consumer: Consumer<W>) -> u32 {
        let slot = self.next_slot();
        if self.free.pop().is_some() {
            self.slots[slot as usize] = Some(Box::new(consumer));
        } else {
            // Most sessions have one or two.
            self.slots.reserve_exact(1);
            self.slots.push(Some(Box::new(consumer)));
        }
        slot
    }

    /// Removes a consumer.
    pub(super) fn remove(&mut self, slot: u32) -> Option<Box<Consumer<W>>> {
        let consumer = self.slots.get_mut(slot as usize)?.take()?;
        self.free.push(slot);
        if consumer.is_in_line {
            self.ready.retain(|&other| other != slot);
        }
        Some(consumer)
    }

    /// The consumer in a slot.
    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut Consumer<W>> {
        self.slots.get_mut(slot as usize)?.as_deref_mut()
    }

    /// Every slot that may have a consumer.
    pub(super) fn slots(&self) -> std::ops::Range<u32> {
        0..self.slots.len() as u32
    }

    /// All consumers.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Consumer<W>> {
        self.slots.iter().flatten().map(|consumer| &**consumer)
    }

    /// Appends a consumer to the ready list, unless it is already there.
    pub(super) fn schedule_consumer(&mut self, slot: u32) {
        if let Some(consumer) = self.get_mut(slot)
            && !std::mem::replace(&mut consumer.is_in_line, true)
        {
            self.ready.push_back(slot);
        }
    }

    /// Takes the first consumer from the ready list.
    pub(super) fn next_ready(&mut self) -> Option<u32> {
        let slot = self.ready.pop_front()?;
        if let Some(consumer) = self.get_mut(slot) {
            consumer.is_in_line = false;
        }
        Some(slot)
    }

    /// All consumers in the ready list.
    pub(super) fn in_line(&self) -> impl Iterator<Item = u32> + '_ {
        self.ready.iter().copied()
    }

    /// Whether the ready list has any consumer.
    pub(super) fn any_in_line(&self) -> bool {
        !self.ready.is_empty()
    }
}
