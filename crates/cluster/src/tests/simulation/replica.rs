//! A replica of the group: the leader's decisions, and the state that follows from the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Records;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::group::{Entry, Group};
use super::network::{End, Network};
use super::publishing::Message;
use super::queue::Queue;
use super::random::Random;
use super::{NODES, QUEUES};
use crate::consuming::{Attached, ConsumingFrame, Leader, Queues, Requests, Settlement};
use crate::lanes::{Batch, LaneFrame, Mark, Receiver, Taken};

/// The content of an entry.
#[derive(Clone, Default, Debug)]
pub(super) struct Change {
    /// Of a lane.
    mark: Option<Mark>,
    pub(super) entered: Vec<(QueueId, Message)>,
    /// When, by the leader's clock.
    at: i64,
    removed: Vec<(QueueId, Seq)>,
    /// The removed messages that had expired.
    pub(super) expired: Vec<(QueueId, Seq)>,
    /// Messages that clients have requeued, which counts as an attempt.
    pub(super) requeued: Vec<(QueueId, Seq)>,
}

#[derive(Default, Debug)]
pub(super) struct Replica {
    lanes: Receiver,
    consumers: Leader,
    queues: BTreeMap<QueueId, Queue>,
    /// Entries that it has applied.
    applied: usize,
    checkpoint: Checkpoint,
    leads: Option<Leads>,
    /// The newest connection of each node, and the node's boot number.
    peers: BTreeMap<usize, (End, u32)>,
    /// Consumers that can take messages.
    served: BTreeSet<(u64, ConsumerId, QueueId)>,
}

/// The state after some entries.
#[derive(Clone, Default, Debug)]
struct Checkpoint {
    applied: usize,
    lanes: Vec<Mark>,
    queues: BTreeMap<QueueId, Queue>,
}

#[derive(Clone, Copy, Debug)]
struct Leads {
    term: u32,
    /// For a deposed leader: the number of entries it can still see.
    hears: usize,
}

/// The queues as the leader's consumers use them.
struct Led<'a> {
    queues: &'a mut BTreeMap<QueueId, Queue>,
    served: &'a mut BTreeSet<(u64, ConsumerId, QueueId)>,
    group: &'a mut Group<Change>,
    term: u32,
}

impl Replica {
    /// Starts again from the last checkpoint.
    pub(super) fn restart(self) -> Self {
        let Checkpoint { applied, lanes, queues } = self.checkpoint.clone();
        let lanes = Receiver::new(lanes.into_iter().collect());
        Self { lanes, queues, applied, checkpoint: self.checkpoint, ..Self::default() }
    }

    pub(super) fn write_checkpoint(&mut self) {
        let lanes = self.lanes.taken().marks().collect();
        self.checkpoint = Checkpoint { applied: self.applied, lanes, queues: self.queues.clone() };
    }

    /// Installs and persists a snapshot from a leader that is further ahead, in place of purged entries or the whole
    /// log.
    pub(super) fn install(&mut self, leader: &Self) {
        let lanes: Vec<Mark> = leader.lanes.taken().marks().collect();
        let copied = leader.queues.iter().map(|(&id, queue)| (id, queue.copy())).collect();
        self.checkpoint = Checkpoint { applied: leader.applied, lanes: lanes.clone(), queues: copied };
        (self.applied, self.queues) = (leader.applied, self.checkpoint.queues.clone());
        self.lanes = Receiver::new(lanes.into_iter().collect());
        self.follow();
    }

    /// Whether it leads in this term, as far as it knows.
    pub(super) fn leads_in(&self, term: u32) -> bool {
        self.leads.is_some_and(|leads| leads.term == term)
    }

    /// Like [`Self::leads_in`], if it has also applied more than `other`.
    pub(super) fn is_ahead(&self, other: &Self, term: u32) -> bool {
        self.leads_in(term) && self.applied > other.applied
    }

    /// Another leader was elected. This one does not know it yet, but its lease has run out.
    pub(super) fn depose(&mut self, committed: usize) {
        if let Some(leads) = &mut self.leads {
            leads.hears = leads.hears.min(committed);
        }
    }

    /// Steps down on learning of a new leader.
    pub(super) fn follow(&mut self) {
        self.leads = None;
        self.lanes.follow();
        self.consumers = Leader::default();
        self.served.clear();
    }

    /// Whether it leads in an older term than this.
    pub(super) fn is_deposed(&self, term: u32) -> bool {
        self.leads.is_some_and(|leads| leads.term < term)
    }

    /// The leader's end for consumers, and its queues; none for a follower.
    fn led<'a>(&'a mut self, group: &'a mut Group<Change>) -> Option<(&'a mut Leader, Led<'a>)> {
        let term = self.leads?.term;
        Some((&mut self.consumers, Led { queues: &mut self.queues, served: &mut self.served, group, term }))
    }

    pub(super) fn open(
        &mut self,
        from: usize,
        end: End,
        boot: u32,
        group: &mut Group<Change>,
        network: &mut Network,
    ) {
        if self.peers.get(&from).is_none_or(|(newest, _)| newest.connection < end.connection) {
            self.peers.insert(from, (end, boot));
            self.welcome(from, end, boot, group, network);
        }
    }

    pub(super) fn close(&mut self, from: usize, end: End, group: &mut Group<Change>) {
        if self.peers.get(&from).is_some_and(|(newest, _)| *newest == end) {
            self.peers.remove(&from);
            if let Some((consumers, mut queues)) = self.led(group) {
                consumers.disconnect(from as u64, &mut queues);
            }
        }
    }

    fn welcome(
        &mut self,
        node: usize,
        end: End,
        boot: u32,
        group: &mut Group<Change>,
        network: &mut Network,
    ) {
        let Some(welcome) = self.lanes.welcome(node as u64, boot) else { return };
        if let Some((consumers, mut queues)) = self.led(group) {
            consumers.welcome(node as u64, boot, welcome.epoch, &mut queues);
        }
        network.send(end, LaneFrame::Welcome(welcome).encode(1));
    }

    /// Applies the next entry. Returns whether there was one.
    pub(super) fn apply(&mut self, node: usize, group: &mut Group<Change>, network: &mut Network) -> bool {
        let known = self.leads.map_or(usize::MAX, |leads| leads.hears).min(group.committed().len());
        let Some(entry) = group.committed()[..known].get(self.applied).cloned() else { return false };
        self.applied += 1;
        match entry {
            Entry::Begin { leader, term } if leader == node && term == group.term() => {
                self.leads = Some(Leads { term, hears: usize::MAX });
                self.lanes.lead(term);
                self.queues.values_mut().for_each(Queue::lead);
                self.consumers = Leader::lead(0..NODES as u64);
                for (node, (end, boot)) in self.peers.clone() {
                    self.welcome(node, end, boot, group, network);
                }
            }
            Entry::Begin { .. } => {}
            Entry::Change(Change { mark, entered, at, removed, .. }) => {
                for (queue, message) in entered {
                    self.queues.entry(queue).or_default().enter(message, at);
                }
                for (queue, seq) in removed {
                    self.queues.entry(queue).or_default().remove(seq);
                }
                mark.iter().for_each(|mark| self.lanes.apply(mark));
            }
        }
        self.consumers.apply(self.applied as u64);
        true
    }

    /// Decides on a batch, and proposes what enters. Some messages are refused.
    pub(super) fn take(
        &mut self,
        from: usize,
        (batch, at): (&Batch, i64),
        group: &mut Group<Change>,
        random: &mut Random,
    ) {
        let Some(turn) = self.lanes.take(from as u64, batch).unwrap() else { return };
        let is_full = random.once_in(3);
        let (mut refused, mut entered, mut position) = (Vec::new(), Vec::new(), 0);
        for part in &batch.parts {
            for record in Records::new(&part.records) {
                if is_full && random.once_in(2) {
                    refused.push(position);
                } else {
                    entered.extend(part.queues.iter().map(|&queue| (queue, Message::of(&record))));
                }
                position += 1;
            }
        }
        let mark = Some(turn.mark(refused.into_iter().collect()));
        if let Some(leads) = self.leads {
            group.propose(leads.term, Change { mark, entered, at, ..Change::default() });
        }
    }

    /// Handles the requests of another node's consumers.
    pub(super) fn receive(&mut self, from: usize, requests: Requests, group: &mut Group<Change>) {
        let applied = self.applied as u64;
        if let Some((consumers, mut queues)) = self.led(group) {
            consumers.receive(from as u64, requests, &mut queues);
            let position = queues.group.position(queues.term);
            consumers.propose(position);
            consumers.apply(applied);
        }
    }

    /// Delivers to consumers, as long as the lease holds.
    pub(super) fn deliver(&mut self, network: &mut Network) {
        if !self.is_sure() {
            return;
        }
        for (node, consumer, queue) in self.served.clone() {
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
    pub(super) fn expire(&mut self, before: i64, group: &mut Group<Change>) {
        if self.is_sure() && self.consumers.is_open() {
            let term = self.leads.map_or(0, |leads| leads.term);
            let ids = |(&id, queue): (&QueueId, &mut Queue)| {
                queue.expire(before).into_iter().map(move |seq| (id, seq))
            };
            let expired: Vec<_> = self.queues.iter_mut().flat_map(ids).collect();
            group.propose(term, Change { removed: expired.clone(), expired, ..Change::default() });
        }
    }

    /// Whether it leads, and its lease holds.
    fn is_sure(&self) -> bool {
        self.leads.is_some_and(|leads| leads.hears == usize::MAX)
    }

    /// Stops waiting for nodes to report their holds.
    pub(super) fn open_queues(&mut self) {
        self.consumers.open();
    }

    /// Waits no longer for a node that is not connected.
    pub(super) fn lose(&mut self, node: usize, group: &mut Group<Change>) {
        if !self.peers.contains_key(&node)
            && let Some((consumers, mut queues)) = self.led(group)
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

    /// Sends the answers that are due.
    pub(super) fn answer(&mut self, network: &mut Network) {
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

    pub(super) fn taken(&self) -> &Taken {
        self.lanes.taken()
    }

    /// Whether it has applied so many entries, and nothing is left in the queues.
    pub(super) fn is_drained(&self, entries: usize) -> bool {
        self.applied == entries && self.queues.values().all(Queue::is_empty)
    }
}

impl Queues for Led<'_> {
    fn attach(&mut self, _: u64, _: ConsumerId, _: QueueId, arguments: &Bytes) -> Result<Attached, Bytes> {
        assert_eq!(arguments, "arguments");
        Ok(Attached::default())
    }

    fn read(&mut self, _: u64, _: ConsumerId, _: &[(Seq, Seq)], _: Settlement) {
        unreachable!("there are no streams")
    }

    fn detach(&mut self, node: u64, consumer: ConsumerId, queue: QueueId) {
        self.served.remove(&(node, consumer, queue));
    }

    fn serve(&mut self, node: u64, consumer: ConsumerId, queue: QueueId) {
        self.served.insert((node, consumer, queue));
    }

    fn claim(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)> {
        let queue = self.queues.entry(queue).or_default();
        let claimed = ranges.iter().flat_map(|&(first, last)| first..=last).filter(|&seq| queue.claim(seq));
        claimed.map(|seq| (seq, seq)).collect()
    }

    fn settle(&mut self, id: QueueId, ranges: &[(Seq, Seq)], how: Settlement) {
        let queue = self.queues.entry(id).or_default();
        let (mut removed, mut requeued) = (Vec::new(), Vec::new());
        for seq in ranges.iter().flat_map(|&(first, last)| first..=last) {
            match how {
                Settlement::Requeued(why) => {
                    queue.requeue(seq);
                    requeued.extend((why == Return::Nacked).then_some((id, seq)));
                }
                Settlement::Acknowledged | Settlement::Rejected(_) => {
                    queue.settle(seq);
                    removed.push((id, seq));
                }
            }
        }
        if !removed.is_empty() || !requeued.is_empty() {
            self.group.propose(self.term, Change { removed, requeued, ..Change::default() });
        }
    }
}
