//! Samples of virtual hosts and their queues. Each continues the one before.

use std::sync::Arc;

use posthouse_model::queue_kind::QueueKind;
use posthouse_vhosts::clock;
use posthouse_vhosts::connection::info::TrafficCounts;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::monitoring::counts::{Counts, Stored, is_led_here};
use posthouse_vhosts::monitoring::totals::{self, ByKind, Totals};
use posthouse_vhosts::queue::handle::{QueueHandle, QueueState};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::activity::{ActivityCounts, Deliveries, ExchangeCounts};

use super::delay::Delay;
use super::history::{HOUR_MS, History, MINUTE_MS};
use super::next;

/// With more busy queues than this, each has a short history: an hour of history takes up to 20 KB.
const BUSY_MAX: usize = 1_000;

/// Weight of the latest sample in the [capacity](QueueStats::capacity).
const LATEST: f32 = 0.1;

/// The time of a sample, and the retention of queue histories.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) now_ms: u64,
    kept_ms: u64,
}

impl Turn {
    /// The turn of a queue that is read between samples.
    pub(super) fn now() -> Self {
        Self { now_ms: clock::uptime_ms(), kept_ms: MINUTE_MS }
    }

    pub(super) fn new(now_ms: u64, vhosts: &[VhostStats]) -> Self {
        let busy: usize = vhosts.iter().map(|vhost| vhost.busy).sum();
        Self { now_ms, kept_ms: if busy > BUSY_MAX { MINUTE_MS } else { HOUR_MS } }
    }
}

/// Messages that wait for a consumer. Streams and the broker's internal queues keep theirs whether or not they were
/// read, and do not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Waiting {
    /// Ready or delayed.
    pub ready: u64,
    /// Delivered, not yet acknowledged.
    pub unacknowledged: u64,
}

impl Waiting {
    pub(super) fn plus(self, more: Self) -> Self {
        Self { ready: self.ready + more.ready, unacknowledged: self.unacknowledged + more.unacknowledged }
    }

    fn of(queues: &[QueueStats]) -> Self {
        let consumed =
            queues.iter().filter(|it| it.kind != QueueKind::Stream && !it.queue.role.is_internal());
        let of_queue = |Counts { ready, unacknowledged, .. }| Self { ready, unacknowledged };
        consumed.map(QueueStats::counts).map(of_queue).fold(Self::default(), Self::plus)
    }
}

/// Statistics of a virtual host.
#[derive(Clone, Debug)]
pub struct VhostStats {
    /// The virtual host.
    pub vhost: Arc<VirtualHost>,
    /// The virtual host's epoch when `queues` was listed.
    pub(super) epoch: u64,
    /// Queues by name.
    pub queues: Arc<Vec<QueueStats>>,
    /// Totals of all queues. Events include those of deleted queues.
    pub messages: History<Counts>,
    /// The same by type of queue, as in [`QueueKind::ALL`].
    pub kinds: ByKind,
    /// The messages that wait for a consumer.
    pub waiting: History<Waiting>,
    /// Where the messages of all queues are stored. Not kept for each queue, which would take memory.
    pub stored: Stored,
    /// What the totals have besides the events of present queues: those of deleted ones, and corrections.
    pub(super) deleted: ByKind,
    /// Deliveries by protocol, as in [`Protocol::ALL`].
    pub deliveries: [Deliveries; Protocol::ALL.len()],
    /// Publishes, and queues created and deleted.
    pub activity: History<ActivityCounts>,
    /// Traffic of its clients.
    pub traffic: History<TrafficCounts>,
    /// Consumers of all queues.
    pub consumers: usize,
    /// Queues whose counts have changed lately.
    busy: usize,
    /// How long messages wait in the slowest queue.
    pub delay: History<Delay>,
    /// Exchanges that clients have published to, by name.
    exchanges: Vec<(Arc<str>, History<ExchangeCounts>)>,
}

/// Statistics of a queue. They are small for an idle queue: there may be many.
#[derive(Clone, Debug)]
pub struct QueueStats {
    /// The queue.
    pub queue: Arc<QueueHandle>,
    /// Its messages when they last changed; none before the first one.
    changed: Option<Arc<History<Counts>>>,
    /// First and latest sample.
    since_ms: u64,
    taken_ms: u64,
    /// Its consumers.
    pub consumers: u32,
    /// Bytes of memory that it takes.
    pub memory: usize,
    /// Whether this node is its home node or leader. Otherwise it has no messages or consumers in these statistics.
    pub is_led_here: bool,
    /// Its type.
    pub kind: QueueKind,
    /// See [`Self::capacity`]; [`u8::MAX`] is all of the time.
    capacity: u8,
    /// How long its messages wait.
    pub(super) delay: Delay,
    /// Whether it has a dead-letter exchange.
    pub dead_letters: bool,
}

impl VhostStats {
    pub(super) fn next(
        before: Option<&Self>,
        vhost: Arc<VirtualHost>,
        turn: Turn,
        traffic: TrafficCounts,
    ) -> Self {
        let now_ms = turn.now_ms;
        let deliveries = Protocol::ALL.map(|protocol| vhost.activity().deliveries(protocol));
        // Read before the queues, so that the next sample finds one that is declared meanwhile.
        let epoch = vhost.epoch();
        let handles: Vec<_> = match before.filter(|before| before.epoch == epoch) {
            Some(before) => before.queues.iter().map(|stats| stats.queue.clone()).collect(),
            None => vhost.queues(),
        };
        let mut deleted = before.map(|before| before.deleted).unwrap_or_default();
        totals::add_events(&mut deleted, &vhost.unsampled().take());
        let (mut consumers, mut busy, mut stored) = (0, 0, Stored::default());
        // Both lists are by name.
        let mut known = before.map_or(&[][..], |before| &before.queues[..]).iter().peekable();
        let queues = handles.into_iter().map(|queue| {
            let is_gone = |known: &&QueueStats| {
                known.queue.definition.name <= queue.definition.name && known.queue.id != queue.id
            };
            while let Some(gone) = known.next_if(is_gone) {
                gone.add_last_events(&mut deleted);
            }
            let before = known.next_if(|known| known.queue.id == queue.id);
            let stats = QueueStats::next(before, queue, turn, &mut stored);
            before.inspect(|before| before.leave_events(&stats, &mut deleted));
            consumers += stats.consumers as usize;
            busy += usize::from(stats.has_past());
            stats
        });
        let queues: Arc<Vec<_>> = Arc::new(queues.collect());
        known.for_each(|gone| gone.add_last_events(&mut deleted));
        let (mut kinds, mut all) = (deleted, Counts::default());
        for queue in queues.iter() {
            let kind = &mut kinds[queue.kind as usize];
            kind.queues += 1;
            kind.counts.add_lengths(&queue.counts());
            kind.add_queue(&queue.counts(), queue.dead_letters);
        }
        kinds.iter().for_each(|kind| all.add(&kind.counts));
        let delay = Delay::longest(&queues);
        let activity = vhost.activity().counts();
        Self {
            exchanges: Self::next_exchanges(before, &vhost, epoch, now_ms),
            epoch,
            waiting: next(before.map(|before| &before.waiting), now_ms, Waiting::of(&queues)),
            queues,
            messages: next(before.map(|before| &before.messages), now_ms, all),
            kinds,
            stored,
            deleted,
            delay: next(before.map(|before| &before.delay), now_ms, delay),
            deliveries,
            activity: next(before.map(|before| &before.activity), now_ms, activity),
            traffic: next(before.map(|before| &before.traffic), now_ms, traffic),
            consumers,
            busy,
            vhost,
        }
    }

    fn next_exchanges(
        before: Option<&Self>,
        vhost: &VirtualHost,
        epoch: u64,
        now_ms: u64,
    ) -> Vec<(Arc<str>, History<ExchangeCounts>)> {
        if before.is_none_or(|before| before.epoch != epoch) {
            forget_deleted_exchanges(vhost);
        }
        let exchanges = vhost.activity().exchanges().into_iter().map(|(name, counts)| {
            let history = next(before.and_then(|before| before.exchange(&name)), now_ms, counts);
            (name, history)
        });
        exchanges.collect()
    }

    /// Adds its events to those of other virtual hosts. Publishes are counted up to now.
    pub(super) fn add_to(&self, totals: &mut Totals) {
        totals::add_events(&mut totals.kinds, &self.kinds);
        for (index, protocol) in Protocol::ALL.into_iter().enumerate() {
            totals.activity[index].add(&self.vhost.activity().counts_of(protocol));
            totals.sizes[index].add(&self.vhost.activity().sizes(protocol));
            for (all, more) in totals.deliveries[index].iter_mut().zip(&self.deliveries[index]) {
                all.add(*more);
            }
        }
    }

    /// Returns the exchanges that clients have published to, by name.
    pub fn exchanges(&self) -> impl Iterator<Item = (&str, &History<ExchangeCounts>)> {
        self.exchanges.iter().map(|(name, history)| (&**name, history))
    }

    /// Returns the messages of an exchange; none before the first one.
    pub fn exchange(&self, name: &str) -> Option<&History<ExchangeCounts>> {
        let at = self.exchanges.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        self.exchanges.get(at).map(|(_, history)| history)
    }

    /// Returns the statistics of a queue.
    pub fn queue(&self, name: &str) -> Option<&QueueStats> {
        let at = self.queues.binary_search_by(|stats| (*stats.queue.definition.name).cmp(name)).ok()?;
        self.queues.get(at)
    }
}

impl QueueStats {
    /// Returns the present counts of its messages.
    pub fn counts(&self) -> Counts {
        self.changed.as_ref().map(|changed| changed.counts).unwrap_or_default()
    }

    /// Returns the counts of its messages, also of the last hour, or minute where many queues are busy.
    pub fn messages(&self) -> History<Counts> {
        let changed = self.changed.as_deref().cloned();
        changed.unwrap_or_else(|| History::new(self.since_ms, Counts::default())).until(self.taken_ms)
    }

    /// Messages that this node has confirmed for the queue, and buffers until its home node takes them.
    pub fn buffered(&self) -> u64 {
        if !self.is_led_here && self.queue.is_proxy { self.counts().for_leader } else { 0 }
    }

    /// Takes the statistics of a queue that no sample has.
    pub fn new(queue: Arc<QueueHandle>) -> Self {
        Self::read(None, queue, Turn::now(), &mut Stored::default())
    }

    /// Takes the statistics of a queue for a sample.
    pub(super) fn next(
        before: Option<&Self>,
        queue: Arc<QueueHandle>,
        turn: Turn,
        stored: &mut Stored,
    ) -> Self {
        if before.is_none() {
            let mut state = queue.lock();
            state.is_sampled |= !state.deleted;
        }
        Self::read(before, queue, turn, stored)
    }

    /// Adds the events of the queue, which is deleted, including those since this sample.
    pub(super) fn add_last_events(&self, deleted: &mut ByKind) {
        let counts = Self::counts_of(&self.queue, &self.queue.lock(), &mut Stored::default());
        deleted[self.kind as usize].add_queue(&counts, self.dead_letters);
    }

    /// A queue that was deleted before any sample had it counts as
    /// [unsampled](posthouse_vhosts::monitoring::totals::Unsampled).
    fn counts_of(queue: &QueueHandle, state: &QueueState, stored: &mut Stored) -> Counts {
        if state.deleted && !state.is_sampled { Counts::default() } else { Counts::of(queue, state, stored) }
    }

    /// Leaves the events up to this sample in the totals that have them, if the queue now counts towards others: it was
    /// converted, or has gained or lost its dead-letter exchange.
    fn leave_events(&self, next: &Self, corrections: &mut ByKind) {
        if (self.kind, self.dead_letters) != (next.kind, next.dead_letters) {
            corrections[self.kind as usize].add_queue(&self.counts(), self.dead_letters);
            corrections[next.kind as usize].add_queue(&self.counts().negated(), next.dead_letters);
        }
    }

    fn read(before: Option<&Self>, queue: Arc<QueueHandle>, turn: Turn, stored: &mut Stored) -> Self {
        let Turn { now_ms, kept_ms } = turn;
        let state = queue.lock();
        let counts = Self::counts_of(&queue, &state, stored);
        let is_led_here = is_led_here(&queue, &state);
        let consumers = if is_led_here { state.machine.consumers().len() as u32 } else { 0 };
        let is_awaited = state.machine.consumers().any_active() || state.machine.any_selecting();
        let is_able = if is_led_here && is_awaited { u8::MAX } else { 0 };
        let memory = state.machine.memory_bytes() + state.machine.descriptor_bytes();
        let dead_letters = match before {
            Some(before) if state.deleted => before.dead_letters,
            _ => state.machine.settings().dead_letter_exchange.is_some(),
        };
        let kind = state.setup.kind();
        drop(state);
        let changed = match before {
            Some(before) if before.is_idle(&counts) => before.changed.clone(),
            Some(before) => Some(Arc::new(before.messages().next_keeping(kept_ms, now_ms, counts))),
            None => (counts != Counts::default()).then(|| Arc::new(History::new(now_ms, counts))),
        };
        let stats = Self {
            delay: Delay::default(),
            changed,
            since_ms: before.map_or(now_ms, |before| before.since_ms),
            taken_ms: now_ms,
            consumers,
            memory,
            kind,
            capacity: before.map_or(is_able, |before| approach(before.capacity, is_able)),
            dead_letters,
            is_led_here,
            queue,
        };
        let delay = Delay::of(&stats.messages(), before.map(|before| (before.delay, before.taken_ms)));
        Self { delay, ..stats }
    }

    /// The share of the time in which a consumer could have been given a message at once, lately.
    pub fn capacity(&self) -> f32 {
        f32::from(self.capacity) / f32::from(u8::MAX)
    }

    /// Whether the queue has been idle for its whole history, including these counts.
    fn is_idle(&self, counts: &Counts) -> bool {
        self.counts() == *counts && !self.has_past()
    }

    fn has_past(&self) -> bool {
        self.changed.as_ref().is_some_and(|changed| changed.has_past())
    }
}

pub(super) fn forget_deleted_exchanges(vhost: &VirtualHost) {
    vhost.with_topology(|topology| {
        vhost.activity().retain_exchanges(|name| topology.exchange(name).is_some())
    });
}

/// Updates a moving average with a sample. Rounds towards the sample, so that it converges.
fn approach(average: u8, sample: u8) -> u8 {
    let next = f32::from(average) + (f32::from(sample) - f32::from(average)) * LATEST;
    (if sample > average { next.ceil() } else { next.floor() }) as u8
}
