//! The loop of one link.
//!
//! Each end is opened again by itself. While the destination is away, the deliveries stay unacknowledged here; the
//! source is consumed only while the destination is open.

mod amqp091;
mod amqp10;
mod aside;
mod consumer;
mod cuts;
mod reporting;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use posthouse_link_plans::endpoint::Endpoint;
use posthouse_link_plans::plan::{Limit, Plan, Target};
use posthouse_link_plans::progress::Progress;
use posthouse_link_plans::status::{LinkId, LinkRow};
use posthouse_link_plans::wanted::Binding;
use posthouse_model::backoff::Backoff;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_outbound::jitter::with_jitter;
use posthouse_vhosts::queue::handle::QueueHandle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::carried::{Carried, Encoder};
use crate::connection::Failure;
use crate::dialer::Dialer;
use crate::ends::{End, FIRST_PAUSE, News};
use crate::pump::Pump;
use crate::stamping::Stamper;
use amqp10::Receiver;
use aside::{Aside, Outcome};
use consumer::Consumer;
use cuts::Cuts;
use reporting::Reporter;

/// How long a link that is stopped waits for the confirms of what it holds.
pub(crate) const STOP_TIME: Duration = Duration::from_secs(2);

/// How often a changed progress is stored.
const STORE_PERIOD: Duration = Duration::from_secs(1);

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

impl Setup {
    /// For the messages of a source that calls itself `cluster`.
    fn stamper(&self, source: &Endpoint, cluster: &str) -> Stamper {
        Stamper::new(
            &self.plan,
            source,
            cluster,
            [&self.broker.cluster_name(), &self.id.vhost, &self.id.name],
        )
    }
}

struct Link {
    setup: Arc<Setup>,
    pump: Pump<Carried>,
    source: End,
    destination: End,
    /// One of these is present while the source is open, by its protocol.
    consumer: Option<Consumer>,
    receiver: Option<Receiver>,
    /// That of the source that was last open.
    stamper: Stamper,
    /// For a destination of AMQP 1.0.
    encoder: Option<Encoder>,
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
    for attachment in [link.source.attachment(), link.destination.attachment()].into_iter().flatten() {
        let _ = tokio::time::timeout(STOP_TIME, attachment.close()).await;
    }
    if !link.is_done {
        link.store_progress(Instant::now() + STORE_PERIOD);
    }
    link.count_cut();
    // Otherwise the stored count stays, which is no lower.
    let _ = cuts::store(&link.setup, false).await;
    link.is_done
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
            source: End::new(plan.reconnect_delay, move || match of_source.plan.reads_amqp10() {
                true => Box::pin(amqp10::open_source(of_source.clone())),
                false => Box::pin(amqp091::open_source(of_source.clone(), lacks_type.clone())),
            }),
            destination: End::new(plan.reconnect_delay, move || match &of_destination.plan.target {
                Target::Address(address) => {
                    Box::pin(amqp10::open_destination(of_destination.clone(), address.clone()))
                }
                _ => Box::pin(amqp091::open_destination(of_destination.clone())),
            }),
            consumer: None,
            receiver: None,
            stamper: Stamper::default(),
            encoder: Encoder::of(plan, &setup.broker.cluster_name(), &setup.id.name),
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
        match news {
            News::Opened(ready) => self.on_source_opened(ready),
            News::Event(event) => self.on_deliveries(event)?,
            News::Attached => self.on_source_attached(),
            News::Events(events) => self.on_events(events),
        }
        Ok(())
    }

    fn on_destination(&mut self, news: News) -> Result<(), Failure> {
        let before = self.pump.forwarded();
        match news {
            News::Opened(_) | News::Attached => {
                self.destination.endpoint().into_iter().for_each(|it| self.reporter.note_destination(it))
            }
            News::Event(event) => self.on_confirms(event)?,
            News::Events(events) => self.on_events(events),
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
        if counted.is_some_and(|consumer| consumer.may_get_messages() || self.pump.pending() > 0)
            || self.receiver.as_ref().is_some_and(|receiver| receiver.is_counted && receiver.has_begun)
        {
            self.cuts.note_cut();
            self.reporter.note_cut();
        }
    }

    fn lose_source(&mut self, failure: &Failure) {
        self.progress = self.present_progress();
        self.count_cut();
        let counted = self.consumer.take().filter(|consumer| consumer.is_counted);
        // If its messages are counted, that cut is known by now.
        self.receiver = None;
        self.offsets.clear();
        self.pump.lose_source(self.cuts.are_known() || counted.is_some());
        self.source.fail(format!("source: {}", failure.text));
    }

    fn lose_destination(&mut self, failure: &Failure) {
        // A missing permission may yet be granted, so the message stays as long as it holds up no other.
        let is_in_the_way = self.pump.pending() > 1
            || self.consumer.as_ref().is_some_and(|consumer| consumer.ready > 0)
            || self.receiver.as_ref().is_some_and(|receiver| receiver.ready != Some(0));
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
        self.transfer();
        let has_moved_all = self.progress.left.is_some_and(|left| self.pump.settled() >= left);
        if self.stop_at.is_none() && (has_moved_all || self.done_at.is_some_and(|at| at <= now)) {
            (self.is_done, self.stop_at) = (true, Some(now + STOP_TIME));
        }
        let (consume_at, store_at) =
            (self.consume(now).or_else(|| self.receive(now)), self.store_progress(now));
        let (ready, ends) = (self.waiting_at_source(), [&mut self.source, &mut self.destination]);
        let report_at = self.reporter.report(ends, &mut self.pump, ready, now);
        let is_quiet = self.consumer.as_ref().is_none_or(Consumer::is_absent)
            && (self.pump.pending() == 0 || !self.destination.is_open() || self.pump.awaits_retry());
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
        let consumer = self.consumer.as_ref().filter(|_| !self.setup.plan.reads_stream());
        consumer.map(|consumer| consumer.ready).or_else(|| self.receiver.as_ref()?.ready)
    }

    /// The progress with what the present consumer has acknowledged.
    fn present_progress(&self) -> Progress {
        let accepted = self.receiver.as_ref().map_or(0, |receiver| receiver.accepted);
        let acked = self.consumer.as_ref().map_or(accepted, |consumer| consumer.acked);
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
}
