//! The consuming side of a session: consumers get deliveries while they have credit, and each delivery is acknowledged,
//! rejected or returned.
//!
//! Only the writing of deliveries depends on the protocol. A message's properties are an AMQP content header, which
//! other protocols must translate.

pub mod consumers;
pub mod deadlines;
pub mod deliveries;
mod granting;
mod leaders;
pub(crate) mod others;
pub mod overdue;
pub mod settling;
mod subscribing;
pub mod unacked;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::FieldTable;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::support::rare::Rare;
use posthouse_queue::delivery::run::{Limits, Run, TakeEnd};
use posthouse_queue::dense_map::DenseMap;
use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::connection::channel_counts::DeliveryCounts;
use posthouse_vhosts::queue::operations::Taken;
use posthouse_vhosts::queue::streams::Outcome;

use crate::cluster::remote::{Shard, deliver, reading};
use crate::monitoring::spans::OpenSpans;
use crate::publish::lazy::LazyPublishing;
use crate::session::client::Client;
use crate::session::consuming::consumers::{Consumer, Consumers};
use crate::session::consuming::deadlines::{NEVER_MS, due_ms};
use crate::session::consuming::deliveries::Deliveries;
use crate::session::consuming::settling::{How, Settling, Verdict};
use crate::session::consuming::unacked::{DeliveryMark, Outstanding};
use crate::session::permissions::{Readable, ReadableQueue};
pub use others::Others;

/// Taken from one queue per turn, so that the consumers of a session take turns.
const TURN_BYTES: usize = 128 << 10;

/// The consuming side of a session. `W` is the protocol's state for writing the deliveries of one consumer.
#[derive(Debug)]
pub struct Consuming<W> {
    consumers: Consumers<W>,
    settling: Settling,
    /// When the session is woken for deliveries that were not acknowledged in time.
    deadline_ms: u64,
    /// A reused buffer.
    runs: Vec<Run>,
    /// Spans of outstanding deliveries of traced messages.
    spans: OpenSpans,
    /// The shards through which the session has consumed.
    shards: Rare<Vec<Weak<Shard>>>,
}

/// A request to consume.
#[derive(Debug)]
pub struct Subscription {
    /// The queue.
    pub queue: ReadableQueue,
    /// The consumer's tag, unique on its channel.
    pub tag: Arc<str>,
    /// Whether the client has chosen the tag, by which a stream may store the consumer's offset.
    pub is_tag_chosen: bool,
    /// Whether deliveries are settled when they are sent.
    pub no_ack: bool,
    /// The effect on the queue's other consumers.
    pub others: Others,
    /// How many deliveries may be outstanding; 0 for any number.
    pub prefetch: u16,
    /// Arguments as sent.
    pub arguments: FieldTable,
}

/// The result of getting a single message.
#[derive(Debug)]
pub enum Got {
    /// The queue is empty.
    Nothing,
    /// The message must be read from disk first: try again when the session is woken.
    NotYet,
    /// A message.
    Message {
        /// The one message.
        run: Run,
        /// The delivery's tag.
        tag: u64,
        /// How many are ready after it.
        left: u64,
    },
}

impl<W> Default for Consuming<W> {
    fn default() -> Self {
        let (consumers, settling) = (Consumers::default(), Settling::default());
        Self {
            consumers,
            settling,
            deadline_ms: NEVER_MS,
            runs: Vec::new(),
            spans: OpenSpans::default(),
            shards: Rare::default(),
        }
    }
}

impl<W> Consuming<W> {
    /// Ends a consumer. Its deliveries stay outstanding on the channel.
    pub fn unsubscribe(
        &mut self,
        client: &Client,
        deliveries: &mut Deliveries,
        slot: u32,
    ) -> Option<Box<Consumer<W>>> {
        let consumer = self.consumers.remove(slot)?;
        client.info.consumers.fetch_sub(1, Ordering::Relaxed);
        consumer.emit_deleted(client);
        deliver::detach(&client.broker, &client.vhost, &consumer.queue, consumer.id);
        deliveries.consumers.remove(&*consumer.tag);
        let forgotten = deliveries.unacked.forget_consumer(slot);
        deliveries.give_credit(forgotten);
        if deliveries.prefetch != 0 {
            // Its credit is available to the channel's other consumers.
            self.schedule_all_consumers(deliveries);
        }
        Some(consumer)
    }

    /// Ends a channel's consumers, and requeues its outstanding deliveries and those `held` for a transaction.
    pub fn release(
        &mut self,
        client: &Client,
        deliveries: &mut Deliveries,
        held: Vec<Outstanding>,
        why: Return,
    ) {
        let mut ended = Vec::new();
        for slot in deliveries.slots() {
            ended.extend(self.consumers.remove(slot));
        }
        client.info.consumers.fetch_sub(ended.len() as u32, Ordering::Relaxed);
        deliver::give_up_get(client.broker.shards(), client.waker());
        // Ended consumers must get nothing that is requeued, and an auto-delete queue must exist until then.
        for consumer in &ended {
            consumer.emit_deleted(client);
            deliver::block(&client.broker, &consumer.queue, consumer.id);
        }
        deliveries.consumers = DenseMap::default();
        let mut runs = held;
        deliveries.unacked.take_through(0, |run| runs.push(run));
        for run in runs.into_iter().filter(|run| !run.mark.is_copy()) {
            self.spans.end(run.queue.id, run.first_seq, run.last_seq(), "returned");
            deliver::requeue(&client.broker, &run.queue, &[(run.first_seq, run.last_seq())], why);
        }
        for consumer in ended {
            deliver::detach(&client.broker, &client.vhost, &consumer.queue, consumer.id);
        }
    }

    /// Serves a consumer one turn with at most so many bytes. `write` gets consecutive messages with the tag of the
    /// first.
    pub fn serve(
        &mut self,
        client: &Client,
        publishing: &mut LazyPublishing,
        deliveries: &mut Deliveries,
        slot: u32,
        bytes: usize,
        mut write: impl FnMut(&Consumer<W>, &Run, u64),
    ) {
        let Some(consumer) = self.consumers.get_mut(slot).filter(|consumer| consumer.has_started) else {
            return;
        };
        let no_ack = consumer.no_ack;
        let messages = consumer.credit_on(deliveries);
        if messages == 0 {
            return consumer.block(&client.broker);
        }
        consumer.blocked = false;
        let limits = Limits { messages, bytes: bytes.min(TURN_BYTES) };
        let mut runs = std::mem::take(&mut self.runs);
        let Taken { end, timeout_ms } =
            deliver::take(&client.broker, &consumer.queue, consumer.id, limits, no_ack, &mut runs);
        if consumer.browses && consumer.end_if_outdated(client, slot) {
            return;
        }
        let now_ms = if no_ack || runs.is_empty() { 0 } else { uptime_ms() };
        // ActiveMQ's clients may hold acknowledgements back until thousands of messages have come.
        let default = || client.broker.settings().defaults.consumer_timeout_of(&consumer.queue);
        let default = || default().filter(|_| !client.is_of_activemq());
        let holds = !no_ack && !consumer.browses && !runs.is_empty();
        let timeout_ms = consumer.timeout_ms.or(timeout_ms).or_else(default).filter(|_| holds);
        consumer.last_timeout_ms = timeout_ms.unwrap_or(consumer.last_timeout_ms);
        let due_ms = timeout_ms.map_or(NEVER_MS, |timeout_ms| due_ms(now_ms, timeout_ms));
        let mut counts = DeliveryCounts::default();
        for run in &runs {
            let first_tag = deliveries.unacked.next_tags(run.count);
            write(consumer, run, first_tag);
            let messages = u64::from(run.count);
            *(if no_ack { &mut counts.deliver_no_ack } else { &mut counts.deliver }) += messages;
            counts.redeliver += if run.redelivered { messages } else { 0 };
            if !no_ack {
                consumer.unacked += run.count;
                deliveries.push(Outstanding {
                    first_tag,
                    count: run.count,
                    first_seq: run.first_seq,
                    queue: consumer.queue.clone(),
                    consumer: Some(slot),
                    mark: DeliveryMark::new(now_ms, run.redelivered).of_copies(consumer.browses),
                    due_ms,
                });
            }
        }
        if !runs.is_empty() {
            deliveries.count(client, &consumer.queue, counts);
        }
        publishing.trace_deliveries(client, consumer.channel, &consumer.queue, &runs);
        let goes_on = consumer.note_turn(&client.broker, end, &runs);
        if let Some(sink) = client.broker.spans().filter(|_| !consumer.browses) {
            self.spans.begin(sink, &client.info.name, &consumer.queue, &runs, no_ack);
        }
        runs.clear();
        self.runs = runs;
        self.await_deadline(client, due_ms);
        if goes_on {
            // Without credit, the next turn marks the consumer as blocked in its queue.
            self.consumers.schedule_consumer(slot);
        }
    }

    /// Gets a single message without a consumer.
    ///
    /// # Errors
    /// The queue is a stream, or its only node is down.
    pub fn get(
        &mut self,
        client: &Client,
        publishing: &mut LazyPublishing,
        deliveries: &mut Deliveries,
        Readable(queue): &ReadableQueue,
        no_ack: bool,
    ) -> Result<Got, BrokerError> {
        if queue.is_stream {
            let stream = Resource::queue(&queue.definition.vhost, &queue.definition.name);
            return Err(BrokerError::NotForStreams { method: "basic.get", stream: stream.into() });
        }
        self.note_shard(client, queue);
        let (Taken { end, timeout_ms }, run, left) =
            deliver::get(&client.broker, queue, no_ack, client.waker())?;
        let Some(run) = run else {
            if end == TakeEnd::NeedsPageIn {
                return Ok(Got::NotYet);
            }
            deliveries.count(client, queue, DeliveryCounts { get_empty: 1, ..DeliveryCounts::default() });
            return Ok(Got::Nothing);
        };
        let (get, get_no_ack, redeliver) = ((!no_ack).into(), no_ack.into(), run.redelivered.into());
        deliveries.count(
            client,
            queue,
            DeliveryCounts { get, get_no_ack, redeliver, ..DeliveryCounts::default() },
        );
        publishing.trace_deliveries(client, deliveries.channel, queue, std::slice::from_ref(&run));
        if let Some(sink) = client.broker.spans() {
            self.spans.begin(sink, &client.info.name, queue, std::slice::from_ref(&run), no_ack);
        }
        let tag = deliveries.unacked.next_tags(1);
        if !no_ack {
            let now_ms = uptime_ms();
            let timeout_ms =
                timeout_ms.or_else(|| client.broker.settings().defaults.consumer_timeout_of(queue));
            let due_ms = timeout_ms.map_or(NEVER_MS, |timeout_ms| due_ms(now_ms, timeout_ms));
            deliveries.push(Outstanding {
                first_tag: tag,
                count: 1,
                first_seq: run.first_seq,
                queue: queue.clone(),
                consumer: None,
                mark: DeliveryMark::new(now_ms, run.redelivered),
                due_ms,
            });
            self.await_deadline(client, due_ms);
        }
        Ok(Got::Message { run, tag, left })
    }

    /// Settles deliveries that were removed from `deliveries`, and renews their consumer's credit. Acknowledged and
    /// rejected ones are gathered until [`Self::flush`].
    pub fn settle(
        &mut self,
        client: &Client,
        deliveries: &mut Deliveries,
        run: &Outstanding,
        verdict: Verdict,
    ) {
        self.give_credit(deliveries, run);
        if run.mark.is_copy() {
            return;
        }
        if verdict == Verdict::Acknowledge {
            deliveries.counts.ack += u64::from(run.count);
        }
        self.spans.end(run.queue.id, run.first_seq, run.last_seq(), verdict.outcome());
        let named = run.consumer.and_then(|slot| self.consumers.get_mut(slot)).filter(|c| c.is_named);
        let (first, last) = (run.first_seq, run.last_seq());
        let how = match (verdict, named.map(|consumer| consumer.id)) {
            (Verdict::Return(_), Some(id)) => {
                let returned = Outcome::Requeued;
                return reading::settle(&client.broker, &run.queue, id, &[(first, last)], returned);
            }
            (Verdict::Return(why), None) => {
                return deliver::requeue(&client.broker, &run.queue, &[(first, last)], why);
            }
            (_, Some(id)) => How::Named(id),
            (Verdict::Acknowledge, None) => How::Acknowledged,
            (Verdict::Reject(reason), None) => How::Rejected(reason),
        };
        self.settling.add(&run.queue, how, first, last);
    }

    /// Applies the pending settlements to the queues and the log.
    pub fn flush(&mut self, client: &Client) {
        self.settling.flush(client);
    }

    /// Takes the pending settlements, for a commit.
    pub(crate) fn take_settling(&mut self) -> Settling {
        std::mem::take(&mut self.settling)
    }

    /// Schedules a consumer to be served, because its queue may have messages or it has credit again.
    pub fn schedule_consumer(&mut self, slot: u32) {
        self.consumers.schedule_consumer(slot);
    }

    /// Schedules all consumers of a channel to be served.
    pub fn schedule_all_consumers(&mut self, deliveries: &Deliveries) {
        for slot in deliveries.slots_in_turn() {
            self.consumers.schedule_consumer(slot);
        }
    }

    /// The next consumer to be served, and its channel.
    pub fn next_ready(&mut self) -> Option<(u32, u16)> {
        loop {
            let slot = self.consumers.next_ready()?;
            if let Some(consumer) = self.consumers.get_mut(slot) {
                return Some((slot, consumer.channel));
            }
        }
    }

    /// Whether there are several consumers, or one that may have several messages outstanding.
    pub fn takes_batches(&self) -> bool {
        let mut all = self.consumers.iter();
        all.next().is_some_and(|first| first.no_ack || first.prefetch != 1 || all.next().is_some())
    }

    /// Whether any consumer waits to be served.
    pub fn any_ready(&self) -> bool {
        self.consumers.any_in_line()
    }

    /// Makes the queues skip all consumers that wait to be served, because the client is not reading.
    pub fn suspend(&mut self, client: &Client) {
        let in_line: Vec<u32> = self.consumers.in_line().collect();
        for slot in in_line {
            if let Some(consumer) = self.consumers.get_mut(slot) {
                consumer.block(&client.broker);
            }
        }
    }

    /// Gives the consumers of a channel another prefetch.
    pub fn change_prefetch(&mut self, deliveries: &Deliveries, prefetch: u16) {
        for slot in deliveries.slots() {
            if let Some(consumer) = self.consumers.get_mut(slot) {
                consumer.prefetch = prefetch;
            }
        }
        self.schedule_all_consumers(deliveries);
    }

    /// All consumers.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer<W>> {
        self.consumers.iter()
    }

    /// Every slot that may have a consumer.
    pub fn slots(&self) -> std::ops::Range<u32> {
        self.consumers.slots()
    }

    /// The consumer in a slot.
    pub fn consumer(&mut self, slot: u32) -> Option<&mut Consumer<W>> {
        self.consumers.get_mut(slot)
    }

    /// Renews the credit of settled or returned deliveries, and schedules the consumer if it waited for that.
    fn give_credit(&mut self, deliveries: &mut Deliveries, run: &Outstanding) {
        let Some(slot) = run.consumer else { return };
        deliveries.give_credit(run.count);
        let Some(consumer) = self.consumers.get_mut(slot) else { return };
        consumer.unacked = consumer.unacked.saturating_sub(run.count);
        if deliveries.prefetch != 0 {
            // It waits for its turn among all consumers of the channel.
            self.schedule_all_consumers(deliveries);
        } else if consumer.blocked {
            self.consumers.schedule_consumer(slot);
        }
    }
}
