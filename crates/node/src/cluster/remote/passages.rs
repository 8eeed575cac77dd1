//! Takes this node's clients from a queue to its successor, when it moves to another group.
//!
//! Sessions notice nothing. They keep the former handle, whose [`Passage`] leads each request to the new shard. It is
//! set while both shards are locked, together with the transfer of consumers, holds and settlements.
//!
//! Messages that were on their way go on to the former group, which alone knows whether it has taken them before its
//! seal. It returns the others. Newer messages wait in the new shard until those are there.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use posthouse_cluster::consuming::Movers;
use posthouse_cluster::lanes::{Messages, Refused};
use posthouse_model::ids::QueueId;
use posthouse_model::sync::MutexGuard;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_vhosts::connection::waker::{ConsumerWaker, SessionWaker};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::passage::Passage;
use tokio::sync::oneshot;

use super::acceptance::{Answer, NewConsumer};
use super::sending::PendingPublish;
use super::shard_client::{Outgoing, ShardClient, Ticket};
use super::{Shard, Shards, State};
use crate::broker::Broker;

/// The publishers of a queue are throttled once so many bytes wait for its successor.
const WAITING_BYTES: usize = 1 << 20;

/// What waits in a shard because queues move out of it or into it.
#[derive(Default)]
pub(super) struct Detours {
    departures: BTreeMap<QueueId, Departure>,
    /// The messages for successors that must not overtake returned ones.
    arrivals: BTreeMap<QueueId, Line>,
    /// The shards that queues have moved to, by their groups.
    destinations: BTreeMap<u16, Weak<Shard>>,
}

#[derive(Default)]
struct Departure {
    returned: Line,
    /// Sessions that wait for returned settlements.
    settling: Vec<Ticket>,
    /// Absent until this node knows that the successor has the name.
    passage: Option<Passage>,
}

/// Messages for one queue, in order.
#[derive(Default)]
struct Line {
    messages: Vec<PendingPublish>,
    bytes: usize,
}

/// The clients of a queue, between two shards.
struct Clients {
    movers: Movers,
    undefined: Vec<(u64, NewConsumer)>,
    wakers: Vec<(ConsumerId, ConsumerWaker)>,
    attaching: Vec<(ConsumerId, oneshot::Sender<Answer>)>,
    gets: Vec<(usize, (ConsumerId, Instant))>,
    settling: Vec<Ticket>,
}

/// The shard that has the clients of a queue now.
pub(super) struct Locked<'a> {
    pub(super) shard: &'a Arc<Shard>,
    pub(super) state: MutexGuard<'a, State>,
    /// The queue's id there.
    id: QueueId,
}

impl Line {
    fn push(&mut self, pending: PendingPublish) {
        self.bytes += size_of::<PendingPublish>() + pending.messages.records.len();
        self.messages.push(pending);
    }
}

impl PendingPublish {
    /// Returns the same messages for one queue, with an answer of their own.
    fn split(&self, queue: Arc<QueueHandle>) -> Self {
        let messages = Outgoing { queues: vec![queue], ..self.messages.clone() };
        Self { messages, ticket: self.ticket.split(), published_at: self.published_at }
    }
}

impl Detours {
    /// Keeps messages that sealed queues have not taken.
    pub(super) fn keep_returned(&mut self, returned: &Messages, ticket: &Ticket) {
        let Messages { is_numbered, must_enter, failures, source, connected_at, count, .. } = *returned;
        for &queue in returned.queues.iter() {
            let (queues, records, origins) = (Vec::new(), returned.records.clone(), Vec::new());
            let messages = Outgoing {
                queues,
                is_numbered,
                must_enter,
                failures,
                source,
                connected_at,
                count,
                records,
                origins,
            };
            let pending = PendingPublish { messages, ticket: ticket.split(), published_at: Instant::now() };
            self.departures.entry(queue).or_default().returned.push(pending);
        }
    }

    pub(super) fn keep_settling(&mut self, queue: QueueId, ticket: Ticket) {
        self.departures.entry(queue).or_default().settling.push(ticket);
    }

    pub(super) fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    /// Whether messages for a queue may be waiting.
    pub(super) fn contains(&self, queue: QueueId) -> bool {
        self.departures.contains_key(&queue) || self.arrivals.contains_key(&queue)
    }

    pub(super) fn is_full(&self, queue: QueueId) -> bool {
        let returned = self.departures.get(&queue).map(|departure| &departure.returned);
        returned.into_iter().chain(self.arrivals.get(&queue)).any(|line| line.bytes >= WAITING_BYTES)
    }
}

impl ShardClient {
    fn push(&mut self, pending: PendingPublish) {
        self.is_used = true;
        self.coming_bytes += pending.messages.records.len();
        self.coming.push_back(pending);
    }

    fn move_out(&mut self, queue: QueueId) -> Clients {
        let movers = self.consumers.move_out(queue);
        let undefined: Vec<_> = self.undefined.extract_if(.., |(_, new)| new.queue == queue).collect();
        let ids: Vec<_> = movers.ids().chain(undefined.iter().map(|(_, new)| new.id)).collect();
        let departure = self.detours.departures.get_mut(&queue);
        let mut settling = departure.map(|it| std::mem::take(&mut it.settling)).unwrap_or_default();
        settling.extend(
            self.settling.iter().filter(|(_, of, _)| *of == queue).map(|(.., ticket)| ticket.split()),
        );
        Clients {
            movers,
            undefined,
            wakers: ids.iter().filter_map(|id| self.wakers.remove_entry(id)).collect(),
            attaching: ids.iter().filter_map(|id| self.attaching.remove_entry(id)).collect(),
            gets: self.gets.extract_if(|_, (id, _)| ids.contains(id)).collect(),
            settling,
        }
    }

    fn move_in(&mut self, queue: QueueId, clients: Clients) {
        self.is_used = true;
        self.detours.arrivals.entry(queue).or_default();
        self.consumers.move_in(queue, clients.movers);
        self.undefined
            .extend(clients.undefined.into_iter().map(|(at, new)| (at, NewConsumer { queue, ..new })));
        self.wakers.extend(clients.wakers);
        self.attaching.extend(clients.attaching);
        self.gets.extend(clients.gets);
        let (last, _) = self.consumers.settlements();
        self.settling.extend(clients.settling.into_iter().map(|ticket| (last, queue, ticket)));
        self.answer_settled();
    }
}

impl Shards {
    /// Takes the clients of a queue to its successor. Only the thread that adopts definitions locks two shards.
    pub(crate) fn open_passage(&self, former: &QueueHandle, successor: &Arc<QueueHandle>) {
        let Some((from, to)) = self.of(former).zip(self.of(successor)) else { return };
        let passage = Passage { successor: successor.clone(), shard: Arc::new(to.clone()) };
        {
            // A node that was behind may learn only that the queue is back in the same group.
            let (mut source, mut target) = (from.lock(), (from.group != to.group).then(|| to.lock()));
            let (clients, recipients) = (source.wants.move_out(former.id), source.wants.recipients.clone());
            source.wants.detours.departures.entry(former.id).or_default().passage = Some(passage.clone());
            source.wants.detours.destinations.insert(to.group, Arc::downgrade(&to));
            let wants = &mut target.as_mut().unwrap_or(&mut source).wants;
            wants.move_in(successor.id, clients);
            wants.recipients.extend(recipients.into_iter().filter(|(_, session)| session.strong_count() > 0));
            // A queue moves once.
            let _ = former.passage.set(Box::new(passage));
        }
        from.waker.resume();
        to.waker.resume();
    }

    /// Cancels the consumers of a queue that was deleted during its move. Once it is sealed, its leader knows none.
    pub(crate) fn cancel_consumers(&self, queue: &QueueHandle) {
        let Some(shard) = self.of(queue) else { return };
        let Clients { wakers, settling, .. } = shard.change(|state| state.wants.move_out(queue.id));
        wakers.iter().for_each(|(_, waker)| waker.cancelled());
        settling.into_iter().for_each(|ticket| ticket.answer(&Refused::default()));
    }
}

impl Shard {
    /// Locks this shard of a queue, or the one that the queue has moved to.
    #[inline]
    pub(super) fn lock_for<'a>(self: &'a Arc<Self>, mut queue: &'a QueueHandle) -> Locked<'a> {
        let mut shard = self;
        loop {
            while let Some(passage) = queue.passage.get() {
                (shard, queue) = (shard_of(passage), &passage.successor);
            }
            let state = shard.lock();
            if queue.passage.get().is_none() {
                return Locked { shard, state, id: queue.id };
            }
        }
    }

    /// Changes that shard, given the queue's id there, and wakes its thread.
    pub(super) fn change_for(
        self: &Arc<Self>,
        queue: &QueueHandle,
        change: impl FnOnce(&mut ShardClient, QueueId),
    ) {
        let Locked { shard, mut state, id } = self.lock_for(queue);
        change(&mut state.wants, id);
        drop(state);
        shard.waker.resume();
    }

    /// Puts messages behind the earlier ones for each of their queues.
    pub(super) fn line_up(&self, mut pending: PendingPublish) {
        let mut state = self.lock();
        let arrivals = &mut state.wants.detours.arrivals;
        let is_moved =
            |queue: &mut Arc<QueueHandle>| queue.passage.get().is_some() || arrivals.contains_key(&queue.id);
        let moved: Vec<_> = pending.messages.queues.extract_if(.., is_moved).collect();
        let mut elsewhere = Vec::new();
        for queue in &moved {
            match queue.passage.get() {
                Some(passage) => {
                    elsewhere.push((shard_of(passage), pending.split(passage.successor.clone())))
                }
                None => arrivals.entry(queue.id).or_default().push(pending.split(queue.clone())),
            }
        }
        match pending.messages.queues.is_empty() {
            true => pending.ticket.answer(&Refused::default()),
            false => state.wants.push(pending),
        }
        drop(state);
        for (shard, pending) in elsewhere {
            shard.line_up(pending);
            shard.waker.resume();
        }
    }

    pub(super) fn has_departures(&self) -> bool {
        self.lock().wants.detours.has_departures()
    }

    /// Passes returned messages on to the successors of their queues, once no more can come. Only the shard's thread
    /// calls it, because that has messages in hand while it fills the lane.
    pub(super) fn pass_on(&self, broker: &Broker) {
        let departed: Vec<_> = self.lock().wants.detours.departures.keys().copied().collect();
        for id in departed {
            // First, because a queue that moves is there until it has its passage.
            let is_there = broker.vhosts().queue_by_id(id).is_some();
            let mut state = self.lock();
            let wants = &mut state.wants;
            let awaits_passage =
                is_there && wants.detours.departures.get(&id).is_some_and(|it| it.passage.is_none());
            if awaits_passage || wants.detours.arrivals.contains_key(&id) || wants.has_messages_for(id) {
                continue;
            }
            let Departure { returned, settling, passage } =
                wants.detours.departures.remove(&id).unwrap_or_default();
            wants.resume_sessions();
            drop(state);
            settling.into_iter().for_each(|ticket| ticket.answer(&Refused::default()));
            let Some((shard, successor)) =
                passage.map(|passage| (shard_of(&passage).clone(), passage.successor))
            else {
                // It was deleted, and another queue may have its name.
                returned
                    .messages
                    .into_iter()
                    .for_each(|it| it.ticket.answer(&(0..it.messages.count).collect()));
                continue;
            };
            shard.change(|State { wants, .. }| {
                let newer = wants.detours.arrivals.remove(&successor.id).unwrap_or_default();
                for mut pending in returned.messages.into_iter().chain(newer.messages) {
                    pending.messages.queues = vec![successor.clone()];
                    wants.push(pending);
                }
                wants.resume_sessions();
            });
        }
    }

    /// Begins the roll call of a queue that has come from another group, on its leader.
    pub(crate) fn await_clients(&self, queue: QueueId) {
        self.change(|state| state.arriving.insert(queue, Instant::now()));
    }

    /// Whether that roll call goes on.
    pub fn awaits_clients(&self, queue: QueueId) -> bool {
        self.lock().arriving.contains_key(&queue)
    }

    /// Gives the nodes their full time for that roll call again, unless it has ended.
    pub fn prolong_roll_call(&self, queue: QueueId) {
        self.lock().arriving.entry(queue).and_modify(|since| *since = Instant::now());
    }

    /// Whether clients of this node have deliveries or settlements to bring to the successor of a queue.
    pub fn has_claims_on(&self, queue: QueueId) -> bool {
        self.lock().wants.consumers.has_claims_on(queue)
    }

    /// Adds to the shards that a session has used those to which its consumers may have moved.
    pub(crate) fn add_destinations(shards: &mut Vec<Arc<Self>>, session: &Arc<SessionWaker>) {
        let mut next = 0;
        while let Some(shard) = shards.get(next) {
            let mut found: Vec<_> =
                shard.lock().wants.detours.destinations.values().filter_map(Weak::upgrade).collect();
            found.retain(|other| {
                shards.iter().all(|known| known.group != other.group)
                    && other.lock().wants.recipients.contains_key(&Arc::as_ptr(session).addr())
            });
            shards.append(&mut found);
            next += 1;
        }
    }
}

/// The shard that serves the successor of a queue that has moved.
pub(super) fn shard_of(passage: &Passage) -> &Arc<Shard> {
    passage.shard.downcast_ref().expect("`open_passage` has stored a shard")
}
