//! The client side of a shard: this node's pending publishes to it, and consumers of its queues.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use posthouse_cluster::consuming::{Consumers, ConsumingFrame, Event, UNREADABLE};
use posthouse_cluster::lanes::{Answer, Batch, LaneError, LaneFrame, Refused, Sender, Source, Welcome};
use posthouse_model::errors::BrokerError;
use posthouse_model::ids::QueueId;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::run::{Limits, Run, TakeEnd};
use posthouse_vhosts::connection::sender::{self, Origin};
use posthouse_vhosts::connection::waker::{ConsumerWaker, SessionWaker};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations::Taken;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::store::Store;
use tokio::sync::oneshot;
use tracing::debug;

use super::acceptance::{self, Acceptance, NewConsumer};
use super::passages::{Detours, Locked};
use super::remote_consumers::Arguments;
use super::sending::{PendingPublish, Sent};
use super::{PeerMessage, Shard};
use crate::broker::Broker;
use crate::session::consuming::others::Others;

/// Publishers are throttled once this many bytes wait for the lane.
const PENDING_BYTES: usize = 16 << 20;

pub(super) struct ShardClient {
    pub(super) lane: Sender<Sent>,
    /// Messages that are not in the lane yet.
    pub(super) coming: VecDeque<PendingPublish>,
    pub(super) coming_bytes: usize,
    /// Whether messages go to the leader. If not, the shard is another node's, and they are buffered.
    pub(super) is_open: bool,
    /// Queues whose pending messages wait behind buffered ones.
    pub(super) held: BTreeSet<QueueId>,
    /// The answers for [`Sent::Buffered`] that the thread has not seen.
    pub(super) arrived: Vec<(u64, Refused)>,
    /// Likewise, the queues that such messages were withdrawn from.
    pub(super) withdrawn: Vec<(u64, QueueId)>,
    /// Sessions to be notified when the lane has capacity again.
    waiting: Vec<Arc<SessionWaker>>,
    pub(super) consumers: Consumers,
    pub(super) wakers: HashMap<ConsumerId, ConsumerWaker>,
    /// Why streams could not be read, until their consumers are detached.
    pub(super) failures: HashMap<ConsumerId, String>,
    /// Consumers that no leader has accepted or refused yet.
    pub(super) attaching: HashMap<ConsumerId, oneshot::Sender<acceptance::Answer>>,
    /// Consumers that the leader would refuse because their queues are not yet defined on all nodes, each with the
    /// metadata store position of the definition. Also those that [would overtake](Self::would_overtake) messages.
    pub(super) undefined: Vec<(u64, NewConsumer)>,
    /// Sessions waiting for settlements to be confirmed, by settlement number.
    pub(super) settling: VecDeque<(u64, QueueId, Ticket)>,
    /// Consumers of a single message, for `basic.get`, and when they began; by the addresses of their sessions' wakers.
    pub(super) gets: HashMap<usize, (ConsumerId, Instant)>,
    /// The sessions that may hold deliveries, which outlast their consumers; by the addresses of their wakers.
    pub(super) recipients: HashMap<usize, Weak<SessionWaker>>,
    pub(super) detours: Detours,
    /// Whether the shard has ever been used.
    pub(super) is_used: bool,
}

/// Messages of one session for queues of the shard.
#[derive(Clone)]
pub struct Outgoing {
    /// The queues.
    pub(crate) queues: Vec<Arc<QueueHandle>>,
    /// See [`posthouse_cluster::lanes::Messages`].
    pub(crate) is_numbered: bool,
    /// Whether they may go beyond the limits of their queues.
    pub(crate) must_enter: bool,
    /// See [`posthouse_cluster::lanes::Messages`].
    pub(crate) failures: u32,
    /// See [`posthouse_cluster::lanes::Messages`].
    pub(crate) source: Option<Source>,
    /// See [`posthouse_cluster::lanes::Messages`].
    pub(crate) connected_at: u64,
    /// How many messages.
    pub(crate) count: u32,
    /// Their records.
    pub(crate) records: Bytes,
    /// The publishes they came from; empty if refusals need not be reported.
    pub(crate) origins: Vec<Origin>,
}

/// A session waiting for an answer.
pub(super) struct Ticket {
    session: Arc<SessionWaker>,
    number: u64,
    origins: Vec<Origin>,
}

impl Default for ShardClient {
    fn default() -> Self {
        Self {
            lane: Sender::new(),
            coming: VecDeque::new(),
            coming_bytes: 0,
            is_open: true,
            held: BTreeSet::new(),
            arrived: Vec::new(),
            withdrawn: Vec::new(),
            waiting: Vec::new(),
            consumers: Consumers::default(),
            wakers: HashMap::new(),
            failures: HashMap::new(),
            attaching: HashMap::new(),
            undefined: Vec::new(),
            settling: VecDeque::new(),
            gets: HashMap::new(),
            recipients: HashMap::new(),
            detours: Detours::default(),
            is_used: false,
        }
    }
}

impl Ticket {
    /// Whether the messages are a client's. The others are confirmed already, and are moved from another queue.
    pub(super) fn can_be_refused(&self) -> bool {
        !self.origins.is_empty()
    }

    /// Returns another ticket for the same messages. The session waits for both.
    pub(super) fn split(&self) -> Self {
        self.session.handed().add_part(self.number);
        Self { session: self.session.clone(), number: self.number, origins: self.origins.clone() }
    }

    pub(super) fn answer(self, refused: &Refused) {
        self.end(refused.positions().filter_map(|position| self.origins.get(position as usize).copied()));
    }

    fn end(&self, refused: impl IntoIterator<Item = Origin>) {
        self.session.handed().end(self.number, refused);
        self.session.position_passed();
    }
}

impl ShardClient {
    /// Handles the loss of the connection to the leader.
    pub(super) fn disconnect(&mut self) {
        self.lane.disconnect();
        self.consumers.disconnect();
        // Their clients may have to give up.
        let waiting = self.gets.values().map(|(id, _)| *id).chain(self.consumers.inquirers());
        waiting.filter_map(|id| self.wakers.get(&id)).for_each(ConsumerWaker::wake);
    }

    fn note_recipient(&mut self, session: &Arc<SessionWaker>) {
        if self.recipients.len() == self.recipients.capacity() {
            self.recipients.retain(|_, session| session.strong_count() > 0);
            self.recipients.reserve(self.recipients.len());
        }
        self.recipients.insert(Arc::as_ptr(session).addr(), Arc::downgrade(session));
    }

    /// Passes a leader's decision on a consumer to its session.
    pub(super) fn notify(&mut self, event: Event) {
        let (id, answer) = match event {
            Event::Attached(id) => (id, Ok(())),
            Event::Ended(id, reason) => (id, Err(reason)),
            Event::Exhausted(id) | Event::Informed(id) => {
                return self.wakers.get(&id).into_iter().for_each(|waker| waker.wake());
            }
        };
        if let Err(reason) = &answer
            && let Some(waker) = self.wakers.remove(&id)
        {
            let reason = String::from_utf8_lossy(reason);
            debug!(%reason, "consumer cancelled by a remote queue");
            if reason.starts_with(UNREADABLE) {
                self.failures.insert(id, reason.into_owned());
            }
            waker.cancelled();
        }
        // Not every client waits for it.
        let _ = self.attaching.remove(&id).map(|waiter| waiter.send(answer));
    }

    /// Handles a welcome from a new or reconnected leader. Returns false if it is stale.
    pub(super) fn welcome(&mut self, welcome: Welcome) -> Result<bool, LaneError> {
        let (epoch, mut answers) = (welcome.epoch, Vec::new());
        let is_used = self.lane.welcome(welcome, &mut answers)?;
        self.answer(answers);
        if is_used {
            if self.consumers.forget_if_recovered(epoch) {
                let why = closed_by_recovery();
                self.recipients
                    .values()
                    .filter_map(Weak::upgrade)
                    .for_each(|session| session.close(why.clone()));
            }
            self.consumers.welcome(epoch);
        }
        Ok(is_used)
    }

    /// Handles any other message from the leader. Returns whether there is something to send, which any answer may mean
    /// for a shard that `has_buffers`.
    pub(super) fn take(
        &mut self,
        said: PeerMessage,
        has_buffers: bool,
    ) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
        match said {
            PeerMessage::Lane(LaneFrame::Answers(from)) => {
                let mut answers = Vec::new();
                self.lane.answer(from, &mut answers)?;
                self.answer(answers);
                Ok(has_buffers
                    || self.lane.has_gathered()
                    || !self.undefined.is_empty()
                    || self.detours.has_departures())
            }
            PeerMessage::Consuming(ConsumingFrame::Deliveries(deliveries)) => {
                match self.consumers.receive(&deliveries)?.and_then(|id| self.wakers.get(&id)) {
                    Some(waker) => waker.wake(),
                    // The consumer has ended: its messages are requeued.
                    None => return Ok(true),
                }
                Ok(self.consumers.has_stuck())
            }
            PeerMessage::Consuming(ConsumingFrame::Notices(notices)) => {
                let mut events = Vec::new();
                let is_news = !notices.ended.is_empty() || !notices.recalled.is_empty();
                self.consumers.notice(notices, &mut events)?;
                self.answer_settled();
                events.into_iter().for_each(|event| self.notify(event));
                Ok(is_news)
            }
            _ => Ok(false),
        }
    }

    fn answer(&mut self, answers: Vec<Answer<Sent>>) {
        for Answer { ticket, refused, returned } in answers {
            match ticket {
                Sent::Published(ticket, _) => {
                    returned.inspect(|messages| self.detours.keep_returned(messages, &ticket));
                    ticket.answer(&refused);
                }
                Sent::Buffered(number) => self.arrived.push((number, refused)),
            }
        }
        self.resume_sessions();
    }

    /// Lets throttled publishers check whether they may go on.
    pub(super) fn resume_sessions(&mut self) {
        if !self.is_full() {
            self.waiting.drain(..).for_each(|session| session.resume());
        }
    }

    /// Notifies sessions whose settlements are in the leader's log.
    pub(super) fn answer_settled(&mut self) {
        let (_, answered) = self.consumers.settlements();
        while let Some((_, queue, ticket)) = self.settling.pop_front_if(|(number, ..)| *number <= answered) {
            match self.consumers.has_returned(queue) {
                true => self.detours.keep_settling(queue, ticket),
                false => ticket.end([]),
            }
        }
    }

    /// Removes a consumer.
    pub(super) fn detach(&mut self, id: ConsumerId) {
        self.wakers.remove(&id);
        self.failures.remove(&id);
        self.attaching.remove(&id);
        self.undefined.retain(|(_, new)| new.id != id);
        self.consumers.detach(id);
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_open && self.lane.is_full() || self.coming_bytes >= PENDING_BYTES
    }

    /// Attaches consumers whose queues are defined in the metadata store at `position`, unless they would overtake
    /// messages. Returns the position that the next one waits for.
    pub(super) fn attach_defined(&mut self, position: u64) -> Option<u64> {
        for (defined_at, new) in std::mem::take(&mut self.undefined) {
            if defined_at > position || self.would_overtake(&new) {
                self.undefined.push((defined_at, new));
                continue;
            }
            let NewConsumer { id, queue, arguments, wanted, browses } = new;
            match browses {
                true => self.consumers.attach_browser(id, queue, arguments),
                false => self.consumers.attach(id, queue, arguments),
            }
            self.consumers.want(id, wanted);
            // Later changes of its demand have not been recorded.
            self.wakers.get(&id).into_iter().for_each(ConsumerWaker::wake);
        }
        self.undefined.iter().map(|(defined_at, _)| *defined_at).filter(|at| *at > position).min()
    }

    /// Whether this is a `basic.get` or a browser whose session has unanswered messages for the queue. They may be
    /// waiting for room in the lane, which requests do not need.
    fn would_overtake(&mut self, new: &NewConsumer) -> bool {
        let Some(session) = self.wakers.get(&new.id).map(ConsumerWaker::session) else { return false };
        let is_get = self.gets.get(&Arc::as_ptr(session).addr()).is_some_and(|(id, _)| *id == new.id);
        if !(is_get || new.browses) || !session.has_open_batches() {
            return false;
        }
        let is_own = |ticket: &Ticket| Arc::ptr_eq(&ticket.session, session);
        let coming = self.coming.iter().filter(|pending| is_own(&pending.ticket));
        let mut in_lane = self
            .lane
            .parts_mut()
            .filter(|(_, sent)| matches!(sent, Sent::Published(ticket, _) if is_own(ticket)));
        coming.flat_map(|pending| &pending.messages.queues).any(|queue| queue.id == new.queue)
            || in_lane.any(|(messages, _)| messages.queues.contains(&new.queue))
            || self.detours.contains(new.queue)
    }

    /// Returns the queues of the first coming messages, as far as the metadata store has them at `position`, and the
    /// position that the next messages wait for.
    fn defined_queues(&self, position: u64) -> (Vec<Arc<QueueHandle>>, Option<u64>) {
        let mut defined = Vec::new();
        for PendingPublish { messages, .. } in &self.coming {
            // Other nodes would take a queue that they do not know for a deleted one.
            let defined_at = messages.queues.iter().map(|queue| queue.defined_at()).max().unwrap_or(0);
            if defined_at > position {
                return (defined, Some(defined_at));
            }
            defined.extend_from_slice(&messages.queues);
        }
        (defined, None)
    }

    /// The next batch to be sent.
    pub(super) fn next_batch(&mut self) -> Option<Batch> {
        self.lane.next_batch()
    }
}

impl Broker {
    /// The id by which all nodes know a queue. It has another one if two nodes declared it at the same time.
    fn defined_id(&self, queue: &QueueHandle) -> QueueId {
        let definition = &queue.definition;
        if definition.group.is_none() || queue.passage.get().is_some() {
            return queue.id;
        }
        if let Some(definitions) = self.shared_definitions().filter(|definitions| definitions.is_adopting())
            && let Some((id, decided, setup)) = definitions.queue(&definition.vhost, &definition.name)
            && setup.moved.is_none()
        {
            if decided.group == definition.group {
                return id;
            }
            // The winner is in another group, and the loser must confirm nothing. Leaders refuse this id, which no
            // queue has.
            if queue.defined_at() > 0
                && definitions.has_lost(queue)
                && self.vhosts().queue_by_id(queue.id).is_some()
            {
                return QueueId(0);
            }
        }
        let defined =
            self.vhost(&definition.vhost).ok().and_then(|vhost| vhost.find_shared_queue(&definition.name));
        // The name changes a moment after the passage, and a queue that has moved twice may be in the same group.
        defined
            .filter(|defined| defined.definition.group == definition.group)
            .filter(|defined| defined.passage.get().is_none() && queue.passage.get().is_none())
            .map_or(queue.id, |defined| defined.id)
    }
}

impl Shard {
    /// Moves into the lane the messages whose queues are defined in the metadata store at `position`. Returns the
    /// position that the next ones wait for. Only the shard's thread calls it, so that they stay in order.
    pub(super) fn fill_lane(&self, broker: &Broker, position: u64) -> Option<u64> {
        // The messages stay among the coming ones meanwhile, where a `basic.get`, a purge or a move looks for them.
        let (defined, next) = {
            let wants = &self.lock().wants;
            if wants.coming.is_empty() {
                return None;
            }
            wants.defined_queues(position)
        };
        posthouse_model::fail_points::reach("lane.filling");
        // Virtual hosts may be locked for long. Publishers wait for this shard's lock with the log's staging lock held.
        let ids: HashMap<_, _, foldhash::fast::RandomState> =
            defined.iter().map(|queue| (Arc::as_ptr(queue), broker.defined_id(queue))).collect();
        let is_defined = |pending: &mut PendingPublish| {
            pending.messages.queues.iter().all(|queue| ids.contains_key(&Arc::as_ptr(queue)))
        };
        let wants = &mut self.lock().wants;
        while let Some(PendingPublish { messages, ticket, published_at }) =
            wants.coming.pop_front_if(is_defined)
        {
            wants.coming_bytes -= messages.records.len();
            let messages = messages.for_lane(|queue| ids[&Arc::as_ptr(queue)]);
            wants.lane.push(messages, Sent::Published(ticket, published_at));
        }
        next
    }

    /// Sends messages of a session to the leader, after those before them. [`SessionWaker::answered`] reports when they
    /// are in their queues. Returns the number to wait for. The thread must be [woken](Self::waker) when no lock is
    /// held.
    pub(crate) fn publish(&self, mut messages: Outgoing, session: &Arc<SessionWaker>) -> u64 {
        let origins = std::mem::take(&mut messages.origins);
        let unknown = (origins.len() != messages.count as usize).then_some(sender::Sender::CONNECTION);
        let senders = origins.iter().copied().map(sender::Sender::of).chain(unknown);
        let number = session.handed().begin_of(senders, GroupId::new(self.group));
        let ticket = Ticket { session: session.clone(), number, origins };
        self.line_up(PendingPublish { messages, ticket, published_at: Instant::now() });
        number
    }

    /// Makes a session wait until all settlements so far are durable. Returns the number to wait for.
    pub(super) fn await_settled(self: &Arc<Self>, queue: &QueueHandle, session: &Arc<SessionWaker>) -> u64 {
        let number = session.handed().begin();
        let ticket = Ticket { session: session.clone(), number, origins: Vec::new() };
        self.change_for(queue, |wants, id| {
            let (last, _) = wants.consumers.settlements();
            wants.settling.push_back((last, id, ticket));
            wants.answer_settled();
        });
        number
    }

    /// Whether publishers of a queue must be throttled.
    pub fn is_throttling(&self, queue: QueueId) -> bool {
        let wants = &self.lock().wants;
        wants.is_full()
            || wants.is_open && wants.lane.is_throttling(queue)
            || wants.held.contains(&queue)
            || wants.detours.is_full(queue)
    }

    /// Notifies a session when the shard has capacity again.
    pub(crate) fn wait_until_resumed(&self, session: &Arc<SessionWaker>) {
        let waiting = &mut self.lock().wants.waiting;
        if !waiting.iter().any(|other| Arc::ptr_eq(other, session)) {
            waiting.push(session.clone());
        }
    }

    /// Adds a consumer with its first credit, so that it has its turn from the moment when it is accepted. If the queue
    /// refuses it, it is cancelled.
    pub(super) fn attach(
        self: &Arc<Self>,
        store: &Store,
        queue: &QueueHandle,
        new: NewConsumer,
        waker: ConsumerWaker,
    ) -> Acceptance {
        self.add_consumer(queue, new.id, waker, |wants, id| {
            wants.undefined.push((queue.defined_at(), NewConsumer { queue: id, ..new }));
            wants.attach_defined(store.meta().committed().0);
        })
    }

    /// Adds a stream reader. It misses no message that is published after it was accepted.
    pub(super) fn attach_reader(
        self: &Arc<Self>,
        queue: &QueueHandle,
        id: ConsumerId,
        waker: ConsumerWaker,
        arguments: Bytes,
        is_named: bool,
    ) -> Acceptance {
        self.add_consumer(queue, id, waker, |wants, queue| {
            wants.consumers.attach_reader(id, queue, arguments, is_named)
        })
    }

    fn add_consumer(
        self: &Arc<Self>,
        queue: &QueueHandle,
        consumer: ConsumerId,
        waker: ConsumerWaker,
        attach: impl FnOnce(&mut ShardClient, QueueId),
    ) -> Acceptance {
        let (waiter, answer) = oneshot::channel();
        self.change_for(queue, |wants, id| {
            wants.is_used = true;
            wants.note_recipient(waker.session());
            wants.wakers.insert(consumer, waker);
            wants.attaching.insert(consumer, waiter);
            attach(wants, id);
        });
        Acceptance { shard: self.clone(), consumer, answer }
    }

    /// Takes one message, or asks the leader for it: then the session is woken, and must call again. Returns also
    /// how many are left.
    ///
    /// # Errors
    /// The queue's only node is down.
    pub(super) fn get(
        self: &Arc<Self>,
        broker: &Broker,
        queue: &QueueHandle,
        no_ack: bool,
        session: &Arc<SessionWaker>,
    ) -> Result<(Taken, Option<Run>, u64), BrokerError> {
        /// The session has no consumer in this slot.
        const NO_SLOT: u32 = u32::MAX;
        const NOT_YET: Taken = Taken { end: TakeEnd::NeedsPageIn, timeout_ms: None };
        let address = Arc::as_ptr(session).addr();
        let Some((id, since)) = self.lock_for(queue).state.wants.gets.get(&address).copied() else {
            let id = broker.next_consumer_id();
            let waker = ConsumerWaker::new(session.clone(), NO_SLOT, 0, "".into());
            let vhost = queue.definition.vhost.to_string();
            let arguments = Arguments { priority: 0, others: Others::Allowed, gets: true, no_ack, vhost };
            self.add_consumer(queue, id, waker, |wants, present| {
                let new = NewConsumer {
                    id,
                    queue: present,
                    arguments: arguments.encode(),
                    wanted: 1,
                    browses: false,
                };
                wants.gets.insert(address, (id, Instant::now()));
                wants.undefined.push((queue.defined_at(), new));
                wants.attach_defined(broker.store().meta().committed().0);
            });
            return Ok((NOT_YET, None, 0));
        };
        let (mut runs, one) = (Vec::new(), Limits { messages: 1, bytes: usize::MAX });
        let (has_ended, is_connected, left, timeout_ms) = {
            let Locked { mut state, .. } = self.lock_for(queue);
            let ShardClient { consumers, wakers, .. } = &mut state.wants;
            consumers.take(id, one, no_ack, &mut runs);
            (
                !wakers.contains_key(&id),
                consumers.no_requests().is_some(),
                consumers.left(id),
                consumers.timeout_ms(id),
            )
        };
        let is_answered = has_ended || !runs.is_empty();
        if !is_answered && (is_connected || self.group != 0 || self.may_answer(broker, queue, since)) {
            return Ok((NOT_YET, None, 0));
        }
        self.change_for(queue, |wants, _| {
            wants.gets.remove(&address);
            wants.detach(id);
        });
        match is_answered {
            true => Ok((Taken { end: TakeEnd::Parked, timeout_ms }, runs.pop(), left.unwrap_or(0))),
            false => Err(self.out_of_reach(queue)),
        }
    }

    /// Ends a session's `basic.get` that it has abandoned.
    pub(super) fn give_up_get(&self, session: &Arc<SessionWaker>) {
        let mut state = self.lock();
        if let Some((id, _)) = state.wants.gets.remove(&Arc::as_ptr(session).addr()) {
            state.wants.detach(id);
            drop(state);
            self.waker.resume();
        }
    }
}

/// Why the consumers of a recovered group are disconnected: their acknowledgements could remove other messages.
fn closed_by_recovery() -> BrokerError {
    BrokerError::ClosedByOperator("a queue was recovered after the loss of most of its replicas".to_owned())
}
