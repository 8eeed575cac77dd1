//! A replica of a group: the leader's decisions, and the state that follows from the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Records;
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::change::{Change, Fact};
use super::network::{End, Network};
use super::publishing::Message;
use super::queue::Queue;
use super::random::Random;
use super::{NODES, QUEUES};
use crate::consuming::{Attached, ConsumingFrame, Leader, Queues, Requests, Settlement};
use crate::lanes::{Batch, LaneFrame, Receiver};

/// The most entries that a leader has proposed and not applied.
const IN_FLIGHT: u64 = 3;

#[derive(Default, Debug)]
pub(super) struct Replica {
    lanes: Receiver,
    consumers: Leader,
    queues: BTreeMap<QueueId, Queue>,
    /// The position of the last change that it has applied.
    applied: u64,
    leads: Option<Leads>,
    /// The newest connection of each node, and the node's boot number.
    peers: BTreeMap<usize, (End, u32)>,
}

#[derive(Default, Debug)]
struct Leads {
    term: u32,
    /// The next entry. It waits while [`IN_FLIGHT`] others are not applied.
    next: Change,
    in_flight: u64,
    has_welcomed: bool,
    /// Consumers that can take messages.
    served: BTreeSet<(u64, ConsumerId, QueueId)>,
}

/// The queues as the leader's consumers use them.
struct Led<'a> {
    queues: &'a mut BTreeMap<QueueId, Queue>,
    leads: &'a mut Leads,
}

impl Replica {
    /// A follower with the state of a checkpoint or snapshot.
    pub(super) fn of(facts: Vec<Fact>) -> Self {
        let (mut replica, mut marks) = (Self::default(), Vec::new());
        for fact in facts {
            match fact {
                Fact::Taken(mark) => marks.push(mark),
                other => replica.put(&other),
            }
        }
        Self { lanes: Receiver::new(marks.into_iter().collect()), ..replica }
    }

    /// The replicated state. The last fact is its position.
    pub(super) fn facts(&self) -> Vec<Fact> {
        let mut facts: Vec<Fact> = self.lanes.taken().marks().map(Fact::Taken).collect();
        for (&id, queue) in self.queues.iter().filter(|(_, queue)| queue.next_seq > 0) {
            facts.push(Fact::Next(id, queue.next_seq));
            facts.extend(
                queue.messages.iter().map(|(&seq, &(message, at))| Fact::Entered(id, seq, message, at)),
            );
        }
        facts.push(Fact::Entry { position: self.applied, proposal: 0, padding: 0 });
        facts
    }

    pub(super) fn replace(&mut self, facts: Vec<Fact>) {
        *self = Self { peers: std::mem::take(&mut self.peers), ..Self::of(facts) };
    }

    /// Applies an entry. After a restart it may have applied that one before.
    pub(super) fn apply(&mut self, facts: &[Fact]) {
        let before = self.applied;
        facts.iter().for_each(|fact| self.put(fact));
        assert!(self.applied <= before + 1, "change {} is applied after {before}", self.applied);
        self.leads.iter_mut().for_each(|leads| leads.in_flight = leads.in_flight.saturating_sub(1));
        self.consumers.apply(self.applied);
    }

    fn put(&mut self, fact: &Fact) {
        match *fact {
            Fact::Entry { position, .. } => self.applied = position,
            Fact::Taken(ref mark) => self.lanes.apply(mark),
            Fact::Next(id, seq) => self.queues.entry(id).or_default().next_seq = seq,
            Fact::Entered(id, seq, message, at) => {
                self.queues.entry(id).or_default().messages.insert(seq, (message, at));
            }
            Fact::Removed(id, seq) => self.queues.entry(id).or_default().remove(seq),
        }
    }

    pub(super) fn lead(&mut self, term: u32) {
        self.leads = Some(Leads { term, ..Leads::default() });
        self.lanes.lead(term);
        self.queues.values_mut().for_each(Queue::lead);
        self.consumers = Leader::lead(0..NODES as u64);
    }

    pub(super) fn follow(&mut self) {
        self.leads = None;
        self.lanes.follow();
        self.consumers = Leader::default();
    }

    /// Whether it leads in an older term than this.
    pub(super) fn is_deposed(&self, term: u32) -> bool {
        self.leads.as_ref().is_some_and(|leads| leads.term < term)
    }

    /// Takes the next entry and the position before it, if one can be proposed; an empty one only if `always`.
    pub(super) fn next_change(&mut self, always: bool) -> Option<(Change, u64)> {
        let may_propose =
            |leads: &&mut Leads| leads.in_flight < IN_FLIGHT && (always || !leads.next.is_empty());
        let leads = self.leads.as_mut().filter(may_propose)?;
        let before = self.applied + leads.in_flight;
        leads.in_flight += 1;
        Some((std::mem::take(&mut leads.next), before))
    }

    /// The leader's end for consumers, and its queues; none for a follower.
    fn led(&mut self) -> Option<(&mut Leader, Led<'_>)> {
        Some((&mut self.consumers, Led { queues: &mut self.queues, leads: self.leads.as_mut()? }))
    }

    pub(super) fn open(&mut self, from: usize, end: End, boot: u32, network: &mut Network) {
        if self.peers.get(&from).is_none_or(|(newest, _)| newest.connection < end.connection) {
            self.peers.insert(from, (end, boot));
            self.welcome(from, end, boot, network);
        }
    }

    pub(super) fn close(&mut self, from: usize, end: End) {
        if self.peers.get(&from).is_some_and(|(newest, _)| *newest == end) {
            self.peers.remove(&from);
            if let Some((consumers, mut queues)) = self.led() {
                consumers.disconnect(from as u64, &mut queues);
            }
        }
    }

    fn welcome(&mut self, node: usize, end: End, boot: u32, network: &mut Network) {
        let Some(welcome) = self.lanes.welcome(node as u64, boot) else { return };
        if let Some((consumers, mut queues)) = self.led() {
            consumers.welcome(node as u64, boot, welcome.epoch, &mut queues);
        }
        network.send(end, LaneFrame::Welcome(welcome).encode(1));
    }

    /// Decides on a batch at a time. Some messages are refused.
    pub(super) fn take(&mut self, from: usize, batch: &Batch, at: i64, random: &mut Random) {
        let (Some(turn), Some(leads)) = (self.lanes.take(from as u64, batch).unwrap(), &mut self.leads)
        else {
            return;
        };
        let (is_full, mut refused) = (random.once_in(3), Vec::new());
        let messages =
            batch.parts.iter().flat_map(|part| Records::new(&part.records).map(move |record| (part, record)));
        for (position, (part, record)) in (0..).zip(messages) {
            if is_full && random.once_in(2) {
                refused.push(position);
                continue;
            }
            for &id in &*part.queues {
                let seq = self.queues.entry(id).or_default().promise();
                leads
                    .next
                    .facts
                    .extend([Fact::Entered(id, seq, Message::of(&record), at), Fact::Next(id, seq + 1)]);
            }
        }
        leads.next.facts.push(Fact::Taken(turn.mark(refused.into_iter().collect())));
    }

    /// Handles the requests of a node's consumers.
    pub(super) fn receive(&mut self, from: usize, requests: Requests) {
        let applied = self.applied;
        if let Some((consumers, mut queues)) = self.led() {
            consumers.receive(from as u64, requests, &mut queues);
            let Leads { next, in_flight, .. } = queues.leads;
            consumers.propose(applied + *in_flight + u64::from(!next.is_empty()));
            consumers.apply(applied);
        }
    }

    /// Delivers to consumers.
    pub(super) fn deliver(&mut self, network: &mut Network) {
        for &(node, consumer, queue) in self.leads.iter().flat_map(|leads| &leads.served) {
            let Some(limits) = self.consumers.limits(node, consumer) else { continue };
            let runs = self.queues.entry(queue).or_default().take(limits);
            if runs.is_empty() {
                continue;
            }
            let deliveries = self.consumers.deliver(node, consumer, &runs).unwrap();
            if let Some((end, _)) = self.peers.get(&(node as usize)) {
                network.send(*end, ConsumingFrame::Deliveries(deliveries).encode(1));
            }
        }
    }

    /// Removes messages that have entered before this time, unless clients may have them.
    pub(super) fn expire(&mut self, before: i64) {
        let Some(Leads { next, .. }) = self.leads.as_mut().filter(|_| self.consumers.is_open()) else {
            return;
        };
        for (&id, queue) in &mut self.queues {
            for seq in queue.expire(before) {
                next.facts.push(Fact::Removed(id, seq));
                next.expired.push((id, seq));
            }
        }
    }

    /// Stops waiting for nodes to report their holds.
    pub(super) fn open_queues(&mut self) {
        self.consumers.open();
    }

    /// Waits no longer for a node that is not connected.
    pub(super) fn lose(&mut self, node: usize) {
        if !self.peers.contains_key(&node)
            && let Some((consumers, mut queues)) = self.led()
        {
            consumers.lose(node as u64, &mut queues);
        }
    }

    /// Throttles, stops or resumes publishers at random.
    pub(super) fn change_pressure(&mut self, random: &mut Random) {
        let queue = QueueId(random.below(QUEUES) as u64);
        if random.once_in(2) {
            self.lanes.press(random.below(NODES) as u64, queue);
        } else {
            self.lanes.relieve(queue);
        }
    }

    /// Resumes all publishers.
    pub(super) fn relieve(&mut self) {
        (0..QUEUES as u64).for_each(|queue| self.lanes.relieve(QueueId(queue)));
    }

    /// Sends the welcomes and answers that are due.
    pub(super) fn answer(&mut self, network: &mut Network) {
        if self.leads.as_mut().is_some_and(|leads| !std::mem::replace(&mut leads.has_welcomed, true)) {
            self.peers
                .clone()
                .into_iter()
                .for_each(|(node, (end, boot))| self.welcome(node, end, boot, network));
        }
        let answers =
            self.lanes.answers().into_iter().map(|(node, it)| (node, LaneFrame::Answers(it).encode(1)));
        let notices = self.consumers.notices().into_iter();
        let notices = notices.map(|(node, it)| (node, ConsumingFrame::Notices(it).encode(1)));
        for (node, frame) in answers.chain(notices) {
            if let Some((end, _)) = self.peers.get(&(node as usize)) {
                network.send(*end, frame);
            }
        }
    }

    /// Whether it has applied so many changes, proposes none, and has nothing left in its queues.
    pub(super) fn is_drained(&self, changes: u64) -> bool {
        let is_idle = self.leads.as_ref().is_none_or(|leads| leads.in_flight == 0 && leads.next.is_empty());
        is_idle && self.applied == changes && self.queues.values().all(Queue::is_empty)
    }
}

impl Queues for Led<'_> {
    fn amend(&mut self, _: QueueId, _: &[(Seq, Seq)], _: &Amendment) {}

    fn attach(&mut self, _: u64, _: ConsumerId, _: QueueId, arguments: &Bytes) -> Result<Attached, Bytes> {
        assert_eq!(arguments, "arguments");
        Ok(Attached::default())
    }

    fn must_wait(&mut self, _: QueueId, _: &Bytes, _: bool) -> bool {
        false
    }

    fn restore_holder(&mut self, _: u64, _: ConsumerId, _: &[(Seq, Seq)]) {}

    fn put_back(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], _: bool) {
        self.settle(queue, ranges, Settlement::Requeued(Return::Released));
    }

    fn read(&mut self, _: u64, _: ConsumerId, _: &[(Seq, Seq)], _: Settlement) {
        unreachable!("there are no streams")
    }

    fn detach(&mut self, node: u64, consumer: ConsumerId, queue: QueueId) {
        self.leads.served.remove(&(node, consumer, queue));
    }

    fn serve(&mut self, node: u64, consumer: ConsumerId, queue: QueueId) {
        self.leads.served.insert((node, consumer, queue));
    }

    fn claim(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)> {
        let queue = self.queues.entry(queue).or_default();
        let claimed = ranges.iter().flat_map(|&(first, last)| first..=last).filter(|&seq| queue.claim(seq));
        claimed.map(|seq| (seq, seq)).collect()
    }

    fn settle(&mut self, id: QueueId, ranges: &[(Seq, Seq)], how: Settlement) {
        let (queue, next) = (self.queues.entry(id).or_default(), &mut self.leads.next);
        for seq in ranges.iter().flat_map(|&(first, last)| first..=last) {
            match how {
                Settlement::Requeued(why) => {
                    queue.requeue(seq);
                    next.requeued.extend((why == Return::Nacked).then_some((id, seq)));
                }
                Settlement::Acknowledged | Settlement::Consumed | Settlement::Rejected(_) => {
                    queue.settle(seq);
                    next.facts.push(Fact::Removed(id, seq));
                }
            }
        }
    }
}
