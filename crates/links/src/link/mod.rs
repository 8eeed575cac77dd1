//! The loop of one link.
//!
//! Each end is opened again by itself. While the destination is away, the deliveries stay unacknowledged here; the
//! source is consumed only while the destination is open.

mod aside;
mod consumer;
mod cuts;
mod reporting;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use posthouse_amqp::messages::ack::Ack;
use posthouse_amqp::messages::invalid::Invalid;
use posthouse_amqp::method::Method;
use posthouse_model::args::streams;
use posthouse_model::backoff::Backoff;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::links::plan::{Feed, Limit, Plan, Target};
use posthouse_node::links::progress::Progress;
use posthouse_node::links::status::{LinkId, LinkRow};
use posthouse_node::links::wanted::Binding;
use posthouse_node::queue::handle::QueueHandle;
use posthouse_outbound::jitter::with_jitter;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::bindings::Copies;
use crate::channel::{Event, Message};
use crate::connection::Failure;
use crate::dialer::Dialer;
use crate::ends::{End, FIRST_PAUSE, News, Opened};
use crate::preparing;
use crate::pump::Pump;
use crate::stamping::{Delivery, Stamped, Stamper};
use aside::{Aside, Outcome};
use consumer::{Consumer, number_in};
use cuts::Cuts;
use reporting::Reporter;

/// How long a link that is stopped waits for the confirms of what it holds.
pub(crate) const STOP_TIME: Duration = Duration::from_secs(2);

/// How long a federated queue may be without demand before its consumer is cancelled. Meanwhile it is only left without
/// acknowledgements, and so without credit, which is quicker to undo.
const DEMAND_TIME: Duration = Duration::from_millis(200);

/// How often the demand is looked at meanwhile, and at other times.
const DEMAND_PERIODS: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(100)];

/// How often a changed progress is stored.
const STORE_PERIOD: Duration = Duration::from_secs(1);

/// The most bytes that are reserved for a write.
const WRITE_BYTES: usize = 256 << 10;

/// All that a link needs.
pub(crate) struct Setup {
    pub(crate) id: LinkId,
    pub(crate) broker: Arc<Broker>,
    pub(crate) plan: Arc<Plan>,
    /// The queue here, if the link is for one.
    pub(crate) queue: Option<Arc<QueueHandle>>,
    pub(crate) bindings: watch::Receiver<Arc<[Binding]>>,
    pub(crate) source: Arc<Dialer>,
    pub(crate) destination: Arc<Dialer>,
    /// For the queue of refused messages.
    pub(crate) aside: Arc<Dialer>,
    pub(crate) row: Arc<Mutex<LinkRow>>,
}

struct Link {
    setup: Arc<Setup>,
    pump: Pump<Message>,
    source: End,
    destination: End,
    /// Present while the source is open.
    consumer: Option<Consumer>,
    reporter: Reporter,
    aside: Aside,
    /// Those from a source that counts them as failed deliveries.
    cuts: Cuts,
    /// When refused messages are sent again.
    retry_at: Option<Instant>,
    retries: Backoff,
    /// Its count leaves out what the present consumer has acknowledged.
    progress: Progress,
    /// What was last stored of that, and when it may be again.
    stored: (Progress, Instant),
    /// For a stream: the tags and offsets of the unacknowledged deliveries.
    offsets: VecDeque<(u64, i64)>,
    /// Since when a federated queue has had no demand.
    sated_since: Option<Instant>,
    /// When it stops at the latest, once it is to stop.
    stop_at: Option<Instant>,
    /// When its lifetime is over.
    done_at: Option<Instant>,
    is_done: bool,
}

/// Runs a link until `stop` is dropped. Returns true if it has done all that its plan asks for instead.
pub(crate) async fn run(setup: Setup, mut stop: oneshot::Receiver<()>) -> bool {
    let mut link = Box::new(Link::new(Arc::new(setup)));
    let timer = sleep_until(Instant::now());
    tokio::pin!(timer);
    while let Some(wake_at) = link.act(Instant::now()) {
        // Moving a timer is costly, and waking too early is not.
        if wake_at < timer.deadline() || timer.is_elapsed() {
            timer.as_mut().reset(wake_at);
        }
        tokio::select! {
            news = link.source.next() => {
                if let Err(failure) = news.and_then(|news| link.on_source(news)) {
                    link.lose_source(&failure);
                }
            }
            news = link.destination.next() => {
                if let Err(failure) = news.and_then(|news| link.on_destination(news)) {
                    link.lose_destination(&failure);
                }
            }
            outcome = link.aside.next(&link.setup) => link.on_aside(&outcome),
            _ = &mut stop, if link.stop_at.is_none() => link.stop_at = Some(Instant::now() + STOP_TIME),
            () = &mut timer => {}
        }
    }
    if let Some(channel) = link.source.channel() {
        // So that a successor does not get what was just acknowledged.
        let _ = tokio::time::timeout(STOP_TIME, channel.sync()).await;
    }
    if !link.is_done {
        link.store_progress(Instant::now() + STORE_PERIOD);
    }
    link.count_cut();
    // Otherwise the stored count stays, which is no lower.
    let _ = cuts::store(&link.setup, false).await;
    link.is_done
}

async fn open_source(setup: Arc<Setup>, lacks_type: Arc<AtomicBool>) -> Result<Opened, Failure> {
    let (connection, plan) = (setup.source.connection().await?, &setup.plan);
    let (channel, ready) = preparing::open_source(&connection, plan).await?;
    if !connection.knows_links {
        cuts::store(&setup, true).await?;
    }
    let Feed::Federated { downstream, upstream, filter } = &plan.feed else {
        return Ok(Opened { channel, ready, upkeep: None });
    };
    let (exchanges, wanted) = ((downstream, &**upstream, filter), setup.bindings.clone());
    let copies =
        Copies::build(connection, &plan.queue.name, exchanges, wanted, setup.row.clone(), &lacks_type)
            .await?;
    Ok(Opened { channel, ready, upkeep: Some(Box::pin(copies.follow())) })
}

async fn open_destination(setup: Arc<Setup>) -> Result<Opened, Failure> {
    let channel = preparing::open_destination(&setup.destination.connection().await?, &setup.plan).await?;
    Ok(Opened { channel, ready: 0, upkeep: None })
}

impl Link {
    fn new(setup: Arc<Setup>) -> Self {
        let (plan, lacks_type) = (&setup.plan, Arc::<AtomicBool>::default());
        let mut progress = Progress::stored(&setup.broker, &setup.id, plan);
        if let Limit::Messages(count) = plan.limit {
            progress.left.get_or_insert(count);
        }
        let (of_source, of_destination) = (setup.clone(), setup.clone());
        Self {
            pump: Pump::new(plan.prefetch, plan.acks_early),
            source: End::new(plan.reconnect_delay, move || {
                Box::pin(open_source(of_source.clone(), lacks_type.clone()))
            }),
            destination: End::new(plan.reconnect_delay, move || {
                Box::pin(open_destination(of_destination.clone()))
            }),
            consumer: None,
            reporter: Reporter::new(setup.row.clone()),
            aside: Aside::default(),
            cuts: Cuts::resume(&setup),
            retry_at: None,
            retries: Backoff::new(FIRST_PAUSE..=plan.reconnect_delay.max(Duration::from_secs(1))),
            progress,
            stored: (progress, Instant::now()),
            offsets: VecDeque::new(),
            sated_since: None,
            stop_at: None,
            done_at: plan.lifetime.map(|lifetime| Instant::now() + lifetime),
            is_done: false,
            setup,
        }
    }

    fn on_source(&mut self, news: News) -> Result<(), Failure> {
        let (Some(channel), Setup { id, broker, plan, .. }) = (self.source.channel(), &*self.setup) else {
            return Ok(());
        };
        let mut next = match news {
            News::Event(event) => Some(event),
            News::Opened(ready) => {
                self.progress.left =
                    self.progress.left.or((plan.limit == Limit::QueueLength).then_some(ready));
                let prefetch = self
                    .progress
                    .left
                    .map_or(plan.prefetch, |left| left.clamp(1, plan.prefetch.into()) as u16);
                let stamper =
                    Stamper::new(plan, channel.connection(), [&broker.cluster_name(), &id.vhost, &id.name]);
                let is_counted = !channel.connection().knows_links && !plan.reads_stream();
                let window = if is_counted && self.cuts.are_known() { 1 } else { prefetch };
                self.consumer = Some(Consumer::new(stamper, [window, prefetch], is_counted, ready));
                if is_counted {
                    self.reporter.halt = self.cuts.note_opened(&self.setup, ready);
                }
                self.reporter.note_source(&channel.connection().endpoint);
                None
            }
        };
        let reads_stream = plan.reads_stream();
        while let Some((event, consumer)) = next.zip(self.consumer.as_mut()) {
            match event {
                Event::Blocked => {}
                Event::Method(payload) => consumer.handle(channel, &payload, plan, &mut self.progress)?,
                Event::Message(mut message) => {
                    let delivery = Delivery::parse(&message.method)
                        .ok_or_else(|| Failure::of("expected basic.deliver"))?;
                    let (tag, stamped) =
                        (delivery.tag, consumer.stamper.stamp(plan, delivery, &message.header));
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
                    self.pump.take(tag, (!is_dropped).then_some(message));
                }
            }
            next = channel.next_read()?;
        }
        Ok(())
    }

    fn on_destination(&mut self, news: News) -> Result<(), Failure> {
        let Some(channel) = self.destination.channel() else { return Ok(()) };
        let (before, mut next) =
            (self.pump.forwarded(), if let News::Event(event) = news { Some(event) } else { None });
        if next.is_none() {
            self.reporter.note_destination(&channel.connection().endpoint);
        }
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
                (Event::Message(_), Target::Exchange(..)) => self.reporter.unroutable += 1,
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
        if self.pump.forwarded() > before && !self.pump.is_troubled() {
            self.retries.reset();
            // Each cut takes from the delivery limits, so the pauses start over only after a connection that lasts.
            if !self.cuts.are_known() {
                self.source.note_success();
            }
            self.destination.note_success();
        }
        Ok(())
    }

    fn on_aside(&mut self, outcome: &Outcome) {
        outcome.messages.iter().for_each(|&(number, is_kept)| self.pump.end_aside(number, is_kept));
        self.reporter.note_aside(outcome, &self.aside.reason);
        if outcome.failure.is_none() {
            self.destination.note_success();
        }
    }

    /// Counts the end of the source's channel, if it may return messages that the destination lacks.
    fn count_cut(&mut self) {
        let counted = self.consumer.as_ref().filter(|consumer| consumer.is_counted);
        if counted.is_some_and(|consumer| consumer.may_get_messages() || self.pump.pending() > 0) {
            self.cuts.note_cut();
            self.reporter.note_cut();
        }
    }

    fn lose_source(&mut self, failure: &Failure) {
        self.progress = self.present_progress();
        self.count_cut();
        let counted = self.consumer.take().filter(|consumer| consumer.is_counted);
        self.offsets.clear();
        self.pump.lose_source(self.cuts.are_known() || counted.is_some());
        self.source.fail(format!("source: {}", failure.text));
    }

    fn lose_destination(&mut self, failure: &Failure) {
        // A missing permission may yet be granted, so the message stays as long as it holds up no other.
        let is_in_the_way =
            self.pump.pending() > 1 || self.consumer.as_ref().is_some_and(|consumer| consumer.ready > 0);
        if aside::is_of_message(failure, &self.setup.plan)
            && let Some(publish) = self.pump.find_culprit().filter(|_| is_in_the_way)
            && let Some(message) = self.pump.set_aside(publish)
        {
            self.aside.add(message, &failure.text);
        }
        self.pump.lose_destination();
        let problem = format!("destination: {}", failure.text);
        (self.retry_at, self.reporter.refusal) = (None, Some(problem.clone()));
        self.destination.fail(problem);
    }

    /// Does what is due. Returns when to do that again; none if the link has ended.
    fn act(&mut self, now: Instant) -> Option<Instant> {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.pump.retry();
        } else if self.pump.awaits_retry() && self.retry_at.is_none() {
            self.retry_at = Some(now + with_jitter(self.retries.next_pause()));
        }
        self.publish();
        let has_moved_all = self.progress.left.is_some_and(|left| self.pump.settled() >= left);
        if self.stop_at.is_none() && (has_moved_all || self.done_at.is_some_and(|at| at <= now)) {
            (self.is_done, self.stop_at) = (true, Some(now + STOP_TIME));
        }
        let (consume_at, store_at) = (self.consume(now), self.store_progress(now));
        let (ready, ends) = (self.waiting_at_source(), [&mut self.source, &mut self.destination]);
        let report_at = self.reporter.report(ends, &mut self.pump, ready, now);
        let is_quiet = self.consumer.as_ref().is_none_or(Consumer::is_absent)
            && (self.pump.pending() == 0 || self.destination.channel().is_none() || self.pump.awaits_retry());
        if self.stop_at.is_some_and(|at| is_quiet || at <= now) {
            return None;
        }
        let done_at = self.done_at.filter(|_| self.stop_at.is_none());
        [self.retry_at, self.stop_at, done_at, consume_at, store_at, Some(report_at)]
            .into_iter()
            .flatten()
            .min()
    }

    /// The length of a stream says nothing of what is left to read.
    fn waiting_at_source(&self) -> Option<u64> {
        self.consumer.as_ref().filter(|_| !self.setup.plan.reads_stream()).map(|consumer| consumer.ready)
    }

    /// The progress with what the present consumer has acknowledged.
    fn present_progress(&self) -> Progress {
        let acked = self.consumer.as_ref().map_or(0, |consumer| consumer.acked);
        Progress { left: self.progress.left.map(|left| left.saturating_sub(acked)), ..self.progress }
    }

    /// Stores the progress if it has changed. Returns when that is due, if it is not yet.
    fn store_progress(&mut self, now: Instant) -> Option<Instant> {
        let progress = self.present_progress();
        let due_at = (progress != self.stored.0 && !self.is_done).then_some(self.stored.1)?;
        if now < due_at {
            return Some(due_at);
        }
        progress.store(&self.setup.broker, &self.setup.id, &self.setup.plan);
        self.stored = (progress, now + STORE_PERIOD);
        None
    }

    fn publish(&mut self) {
        let (Some(channel), plan) = (self.destination.channel(), &self.setup.plan) else { return };
        // Bindings that are on their way make some messages of a federated exchange unroutable, which is no news.
        let mandatory = !matches!(plan.feed, Feed::Federated { .. });
        let (exchange, key) = match &plan.target {
            _ if plan.keeps_routes => (None, None),
            Target::Queue(queue) => (Some(""), Some(&*queue.name)),
            Target::Exchange(exchange, key) => (exchange.as_deref(), key.as_deref()),
        };
        let mut room = self.pump.bytes().min(WRITE_BYTES);
        self.pump.send(|message| {
            channel.reserve(std::mem::take(&mut room));
            let own =
                || Delivery::parse(&message.method).map(|own| (own.exchange, own.key)).unwrap_or_default();
            let route =
                (exchange.map_or_else(|| own().0, str::as_bytes), key.map_or_else(|| own().1, str::as_bytes));
            channel.publish(route, mandatory, message);
        });
        channel.flush();
    }

    /// Starts, acknowledges or cancels the consumer. Returns when to look at it again.
    fn consume(&mut self, now: Instant) -> Option<Instant> {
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
            && self.destination.channel().is_some()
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
