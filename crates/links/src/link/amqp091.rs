//! What a link does at an end of AMQP 0-9-1.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use posthouse_amqp::messages::ack::Ack;
use posthouse_amqp::messages::invalid::Invalid;
use posthouse_amqp::method::Method;
use posthouse_link_plans::plan::{Feed, Limit, Plan, Target};
use posthouse_model::args::streams;
use tokio::time::Instant;

use super::consumer::{Consumer, number_in};
use super::{Link, Setup, cuts};
use crate::bindings::Copies;
use crate::carried::{self, Carried};
use crate::channel::{Event, Message};
use crate::connection::{Connection, Failure};
use crate::ends::Opened;
use crate::preparing;
use crate::pump::Sending;
use crate::stamping::{Delivery, Stamped, Stamper};

/// How long a federated queue may be without demand before its consumer is cancelled. Meanwhile it is only left without
/// acknowledgements, and so without credit, which is quicker to undo.
const DEMAND_TIME: Duration = Duration::from_millis(200);

/// How often the demand is looked at meanwhile, and at other times.
const DEMAND_PERIODS: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(100)];

/// The most bytes that are reserved for a write.
const WRITE_BYTES: usize = 256 << 10;

pub(super) async fn open_source(setup: Arc<Setup>, lacks_type: Arc<AtomicBool>) -> Result<Opened, Failure> {
    let (connection, plan) = (setup.source.connection().await?, &setup.plan);
    let (channel, ready) = preparing::open_source(&connection, plan).await?;
    if !connection.knows_links {
        cuts::store(&setup, true).await?;
    }
    let Feed::Federated { downstream, upstream, filter } = &plan.feed else {
        return Ok(Opened::Amqp091 { channel: Box::new(channel), ready, upkeep: None });
    };
    let (exchanges, wanted) = ((downstream, &**upstream, filter), setup.bindings.clone());
    let copies =
        Copies::build(connection, &plan.queue.name, exchanges, wanted, setup.row.clone(), &lacks_type)
            .await?;
    Ok(Opened::Amqp091 { channel: Box::new(channel), ready, upkeep: Some(Box::pin(copies.follow())) })
}

pub(super) async fn open_destination(setup: Arc<Setup>) -> Result<Opened, Failure> {
    let channel = preparing::open_destination(&setup.destination.connection().await?, &setup.plan).await?;
    Ok(Opened::Amqp091 { channel: Box::new(channel), ready: 0, upkeep: None })
}

impl Link {
    pub(super) fn on_source_opened(&mut self, ready: u64) {
        let (Some(channel), plan) = (self.source.channel(), &self.setup.plan) else { return };
        self.progress.left = self.progress.left.or((plan.limit == Limit::QueueLength).then_some(ready));
        let prefetch =
            self.progress.left.map_or(plan.prefetch, |left| left.clamp(1, plan.prefetch.into()) as u16);
        self.stamper = self.setup.stamper(&channel.connection().endpoint, &channel.connection().cluster_name);
        let is_counted = !channel.connection().knows_links && !plan.reads_stream();
        let window = if is_counted && self.cuts.are_known() { 1 } else { prefetch };
        self.consumer = Some(Consumer::new([window, prefetch], is_counted, ready));
        if is_counted {
            self.reporter.halt = self.cuts.note_opened(&self.setup, ready);
        }
        self.reporter.note_source(&channel.connection().endpoint);
    }

    /// Takes an event of the source, and those that were read with it.
    pub(super) fn on_deliveries(&mut self, first: Event) -> Result<(), Failure> {
        let (Some(channel), plan) = (self.source.channel(), &self.setup.plan) else { return Ok(()) };
        let (reads_stream, mut next) = (plan.reads_stream(), Some(first));
        while let Some((event, consumer)) = next.zip(self.consumer.as_mut()) {
            match event {
                Event::Blocked => {}
                Event::Method(payload) => consumer.handle(channel, &payload, plan, &mut self.progress)?,
                Event::Message(mut message) => {
                    let delivery = Delivery::parse(&message.method)
                        .ok_or_else(|| Failure::of("expected basic.deliver"))?;
                    let (tag, stamped) = (delivery.tag, self.stamper.stamp(plan, delivery, &message.header));
                    if let Some(offset) =
                        reads_stream.then(|| number_in(&message.header, streams::OFFSET)).flatten()
                    {
                        self.progress.offset.get_or_insert(offset);
                        self.offsets.push_back((tag, offset));
                    }
                    consumer.note_delivery(delivery.redelivered, &message.header);
                    let failed = delivery.redelivered.then(|| number_in(&message.header, "x-delivery-count"));
                    self.cuts.note_delivery(failed.flatten().map_or(0, i64::unsigned_abs));
                    let is_dropped = matches!(stamped, Stamped::Dropped);
                    if let Stamped::Header(header) = stamped {
                        message.header = Bytes::from(header);
                    }
                    self.pump.take(tag, (!is_dropped).then_some(Carried::Amqp091(message)));
                }
            }
            next = channel.next_read()?;
        }
        Ok(())
    }

    /// The same of the destination.
    pub(super) fn on_confirms(&mut self, first: Event) -> Result<(), Failure> {
        let Some(channel) = self.destination.channel() else { return Ok(()) };
        let mut next = Some(first);
        let cause = match channel.connection().knows_links {
            true => "its queue may be full",
            false => "it gives no reason, but a full queue is the usual one",
        };
        while let Some(event) = next {
            match (event, &self.setup.plan.target) {
                (Event::Blocked, _) => {}
                (Event::Message(ref returned), _) if let Some(invalid) = Invalid::parse(&returned.method) => {
                    if let Some(message) = self.pump.set_aside(invalid.publish) {
                        self.aside.add(message, invalid.reason);
                    }
                }
                // Its confirm follows, and must not count.
                (Event::Message(_), Target::Queue(queue)) => {
                    return Err(Failure::of(format_args!("the queue '{}' is missing", queue.name)));
                }
                (Event::Message(_), _) => self.reporter.unroutable += 1,
                (Event::Method(payload), _) => {
                    if let Some(Ack { delivery_tag, multiple }) = Ack::parse(&payload) {
                        self.pump.answer(delivery_tag, multiple, true);
                    } else if let Ok(Method::BasicNack { delivery_tag, multiple, .. }) =
                        Method::decode(&payload)
                    {
                        self.pump.answer(delivery_tag, multiple, false);
                        self.reporter.refusal = Some(format!("the destination refuses messages; {cause}"));
                    }
                }
            }
            next = channel.next_read()?;
        }
        Ok(())
    }

    pub(super) fn publish(&mut self) {
        let (Some(channel), plan) = (self.destination.channel(), &self.setup.plan) else { return };
        // Bindings that are on their way make some messages of a federated exchange unroutable, which is no news.
        let mandatory = !matches!(plan.feed, Feed::Federated { .. });
        let (exchange, key) = match &plan.target {
            _ if plan.keeps_routes => (None, None),
            Target::Queue(queue) => (Some(""), Some(&*queue.name)),
            Target::Exchange(exchange, key) => (exchange.as_deref(), key.as_deref()),
            Target::Address(_) => return,
        };
        let mut room = self.pump.bytes().min(WRITE_BYTES);
        let connection = channel.connection().clone();
        let mut publish = |message: &Message| {
            channel.reserve(std::mem::take(&mut room));
            let own =
                || Delivery::parse(&message.method).map(|own| (own.exchange, own.key)).unwrap_or_default();
            let route =
                (exchange.map_or_else(|| own().0, str::as_bytes), key.map_or_else(|| own().1, str::as_bytes));
            channel.publish(route, mandatory, message);
        };
        self.pump.send(|number, carried| match carried {
            Carried::Amqp091(message) => {
                publish(message);
                Sending::Done
            }
            Carried::Amqp10(payload) => {
                let sent =
                    converted(payload, &connection, &self.stamper, plan).map(|message| publish(&message));
                self.aside.add_unless(sent, (number, carried))
            }
        });
        channel.flush();
    }

    /// Starts, acknowledges or cancels the consumer. Returns when to look at it again.
    pub(super) fn consume(&mut self, now: Instant) -> Option<Instant> {
        let (channel, consumer, plan) = (self.source.channel()?, self.consumer.as_mut()?, &self.setup.plan);
        let demand = self.setup.queue.as_ref().filter(|_| plan.is_on_demand).map(|queue| queue.has_demand());
        self.sated_since = (demand == Some(false)).then(|| self.sated_since.unwrap_or(now));
        let is_waiting =
            self.sated_since.is_some_and(|since| now < since + DEMAND_TIME) && !consumer.is_absent();
        if self.stop_at.is_some() || self.sated_since.is_some() && !is_waiting {
            consumer.cancel(channel);
        } else if self.pump.pending() == 0
            && self.sated_since.is_none()
            && self.reporter.halt.is_none()
            && self.destination.is_open()
        {
            consumer.start(channel);
        }
        // An acknowledgement is also credit, and a message that is delivered in vain counts as failed.
        let settled = self.pump.settled();
        let most = self.progress.left.map_or(u64::MAX, |left| left.saturating_sub(settled));
        let allowed = match self.progress.left {
            _ if consumer.is_absent() => u64::MAX,
            _ if self.stop_at.is_some() || self.sated_since.is_some() => 0,
            _ if !consumer.widen(channel, plan, settled, most) => 0,
            Some(left) => left.saturating_sub(consumer.window()),
            None => u64::MAX,
        };
        consumer.ack(channel, settled.min(allowed));
        while let Some((_, offset)) = self.offsets.pop_front_if(|(tag, _)| *tag <= consumer.acked) {
            self.progress.offset = Some(offset + 1);
        }
        let is_busy = self.reporter.is_busy();
        let look_at = self.stop_at.is_none().then(|| consumer.look(channel, &plan.queue.name, is_busy, now));
        channel.hold(self.pump.bytes());
        channel.flush();
        let demand_at = demand.map(|_| now + DEMAND_PERIODS[usize::from(!is_waiting)]);
        look_at.into_iter().chain(demand_at).min()
    }
}

/// Returns a message of AMQP 1.0 as it is published on a connection, or why it cannot be.
fn converted(
    payload: &[u8],
    connection: &Connection,
    stamper: &Stamper,
    plan: &Plan,
) -> Result<Message, String> {
    let mut message = carried::to_amqp091(payload, connection)?;
    if let Some(delivery) = Delivery::parse(&message.method)
        && let Stamped::Header(header) = stamper.stamp(plan, delivery, &message.header)
    {
        message.header = header.into();
    }
    carried::fits(&message, connection).map(|()| message)
}
