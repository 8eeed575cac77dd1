//! The simulated nodes and their faults.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::ids::{QueueId, Seq};

use super::clients::{Clients, Delivered};
use super::group::{Entry, Group};
use super::network::{End, Event, Network};
use super::publishing::{Message, Published};
use super::random::Random;
use super::replica::{Change, Replica};
use super::{NODES, QUEUES, REPLICAS};
use crate::consuming::ConsumingFrame;
use crate::lanes::{LaneFrame, Sender};
use crate::link::kind;

/// How long messages live, in steps, and how far clocks step.
const TIME_TO_LIVE: i64 = 400;
const CLOCK_STEP: usize = 1000;

pub(super) struct Cluster {
    random: Random,
    /// One step in so many is a fault.
    calm: usize,
    /// The steps so far.
    time: i64,
    /// Whether messages expire.
    expires: bool,
    network: Network,
    group: Group<Change>,
    nodes: Vec<Node>,
    /// The nodes that have replicas.
    members: [usize; REPLICAS],
    published: Published,
    delivered: Delivered,
}

struct Node {
    boot: u32,
    /// How far its clock is ahead.
    clock: i64,
    lane: Sender<usize>,
    clients: Clients,
    /// The connection that both were welcomed on.
    leader: Option<End>,
    replica: Replica,
}

impl Node {
    fn new(boot: u32, replica: Replica) -> Self {
        let (lane, clients) = (Sender::new(), Clients::default());
        Self { boot, clock: 0, lane, clients, leader: None, replica }
    }
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let calm = [10, 40, 200][random.below(3)];
        let group = Group::new(random.below(REPLICAS));
        let nodes = (0..NODES).map(|_| Node::new(1, Replica::default())).collect();
        let (network, published) = Default::default();
        let delivered = Delivered::new(random.once_in(2));
        let (expires, members) = (random.once_in(2), std::array::from_fn(|member| member));
        Self { random, calm, time: 0, expires, network, group, nodes, members, published, delivered }
    }

    /// Runs one random step.
    pub(super) fn step(&mut self) {
        self.time += 1;
        if self.random.once_in(self.calm) {
            return self.fail();
        }
        let node = self.random.below(NODES);
        match self.random.below(25) {
            0 => self.publish(node),
            1..=3 => self.send(node),
            4..=8 => {
                self.receive();
            }
            9..=10 => self.group.commit(&mut self.random),
            11..=14 if self.members.contains(&node) => {
                self.nodes[node].replica.apply(node, &mut self.group, &mut self.network);
            }
            11..=14 => {}
            15..=16 => self.nodes[node].replica.answer(&mut self.network),
            17..=18 => self.nodes[node].replica.deliver(&mut self.network),
            19..=21 => self.consume(node),
            22 => self.nodes[node].clients.change(&mut self.random),
            23 if self.expires => {
                let Node { clock, replica, .. } = &mut self.nodes[node];
                replica.expire(self.time + *clock - TIME_TO_LIVE, &mut self.group);
            }
            _ => self.network.connect(node, self.nodes[node].boot, self.members[self.random.below(REPLICAS)]),
        }
    }

    /// Injects or repairs a fault.
    fn fail(&mut self) {
        let node = self.random.below(NODES);
        match self.random.below(20) {
            16 => self.copy(node),
            17 => self.replace(node),
            18..=19 => {
                self.nodes[node].clock = self.random.below(2 * CLOCK_STEP) as i64 - CLOCK_STEP as i64;
            }
            0..=3 => {
                let numbers = self.network.numbers();
                if !numbers.is_empty() {
                    self.network.cut(numbers[self.random.below(numbers.len())], &mut self.random);
                }
            }
            4..=6 => self.elect(),
            7..=9 => self.depose(node),
            10..=11 => self.nodes[node].replica.change_pressure(&mut self.random),
            12 => self.nodes[node].replica.write_checkpoint(),
            13 => self.restart(node),
            _ if self.delivered.is_patient => {}
            14 => self.nodes[node].replica.open_queues(),
            _ => self.nodes[node].replica.lose(self.random.below(NODES), &mut self.group),
        }
    }

    fn publish(&mut self, node: usize) {
        let Node { boot, lane, .. } = &mut self.nodes[node];
        let (messages, ticket) = self.published.publish(node, *boot, &mut self.random);
        lane.push(messages, ticket);
    }

    /// Lets clients take the messages that have arrived, and settle some.
    fn consume(&mut self, node: usize) {
        let Node { boot, clients, .. } = &mut self.nodes[node];
        clients.take((node, *boot), &mut self.delivered, &mut self.random);
        clients.settle(node, &mut self.delivered, &mut self.random);
    }

    /// Sends a node's pending batches and requests to the leader.
    fn send(&mut self, node: usize) {
        let Node { lane, clients, leader: Some(leader), .. } = &mut self.nodes[node] else { return };
        while let Some(batch) = lane.next_batch() {
            self.network.send(*leader, LaneFrame::Batch(batch).encode(1));
        }
        while let Some(requests) = clients.remote.next_requests() {
            self.network.send(*leader, ConsumingFrame::Requests(requests).encode(1));
        }
    }

    /// Delivers one network event to a node. Returns whether there was one.
    fn receive(&mut self) -> bool {
        let Some((at, end, from, event)) = self.network.next_event(&mut self.random) else { return false };
        let Node { lane, clock, clients, leader, replica, .. } = &mut self.nodes[at];
        match event {
            Event::Opened { boot } => replica.open(from, end, boot, &mut self.group, &mut self.network),
            Event::Closed => {
                replica.close(from, end, &mut self.group);
                if leader.take_if(|leader| *leader == end).is_some() {
                    lane.disconnect();
                    clients.remote.disconnect();
                }
            }
            Event::Frame(frame) if frame.kind < kind::REQUESTS => {
                let mut answers = Vec::new();
                match LaneFrame::decode(&frame).unwrap() {
                    LaneFrame::Batch(batch) => {
                        let now = self.time + *clock;
                        replica.take(from, (&batch, now), &mut self.group, &mut self.random);
                    }
                    LaneFrame::Welcome(welcome) => {
                        let epoch = welcome.epoch;
                        if lane.welcome(welcome, &mut answers).unwrap() {
                            *leader = Some(end);
                            clients.remote.welcome(epoch);
                        }
                    }
                    LaneFrame::Answers(from) => lane.answer(from, &mut answers).unwrap(),
                    LaneFrame::Call { .. } => panic!("connections are events here"),
                }
                answers.into_iter().for_each(|answer| self.published.answer(answer));
            }
            Event::Frame(frame) => match ConsumingFrame::decode(&frame).unwrap() {
                ConsumingFrame::Requests(requests) => replica.receive(from, requests, &mut self.group),
                ConsumingFrame::Deliveries(deliveries) => {
                    clients.remote.receive(&deliveries).unwrap();
                }
                ConsumingFrame::Notices(notices) => {
                    let mut events = Vec::new();
                    clients.remote.notice(notices, &mut events).unwrap();
                    events.iter().for_each(|event| clients.notice(event));
                }
            },
        }
        true
    }

    /// Installs the leader's snapshot on a lagging node.
    fn copy(&mut self, to: usize) {
        let (from, term) = (self.group.leader(), self.group.term());
        if self.members.contains(&to)
            && let Ok([from, to]) = self.nodes.get_disjoint_mut([from, to])
            && from.replica.is_ahead(&to.replica, term)
        {
            to.replica.install(&from.replica);
        }
    }

    /// Replaces a stopped node by another, which first installs the leader's snapshot. The stopped node may return
    /// without its data.
    fn replace(&mut self, new: usize) {
        let (from, term) = (self.group.leader(), self.group.term());
        if self.members.contains(&new) || !self.nodes[from].replica.leads_in(term) {
            return;
        }
        if let Ok([from, new]) = self.nodes.get_disjoint_mut([from, new]) {
            new.replica.install(&from.replica);
        }
        let old = std::mem::replace(&mut self.members[self.random.below(REPLICAS)], new);
        self.nodes[old].replica = Replica::default();
        self.restart(old);
    }

    fn elect(&mut self) {
        let leader = self.members[self.random.below(REPLICAS)];
        let committed = self.group.committed().len();
        self.nodes.iter_mut().for_each(|node| node.replica.depose(committed));
        self.group.elect(leader, &mut self.random);
        self.depose(leader);
    }

    /// Notifies a leader that it was deposed.
    fn depose(&mut self, node: usize) {
        let replica = &mut self.nodes[node].replica;
        if replica.is_deposed(self.group.term()) {
            replica.follow();
        }
    }

    fn restart(&mut self, node: usize) {
        self.network.kill(node, &mut self.random);
        self.published.orphan(node);
        self.delivered.orphan(node);
        let before = &mut self.nodes[node];
        let replica = std::mem::take(&mut before.replica).restart();
        *before = Node { clock: before.clock, ..Node::new(before.boot + 1, replica) };
        if self.group.leader() == node {
            self.elect();
        }
    }

    /// Ends all faults, and lets clients consume until nothing is left.
    pub(super) fn heal(&mut self) {
        for _ in 0..200 {
            if self.is_quiet() {
                return;
            }
            for node in 0..NODES {
                self.depose(node);
                self.members.iter().for_each(|to| self.network.connect(node, self.nodes[node].boot, *to));
                self.nodes[node].clients.drain();
                self.consume(node);
                self.send(node);
            }
            while self.receive() {}
            self.group.commit(&mut self.random);
            for node in self.members {
                let replica = &mut self.nodes[node].replica;
                replica.relieve();
                if !self.delivered.is_patient {
                    replica.open_queues();
                }
                while replica.apply(node, &mut self.group, &mut self.network) {}
                replica.answer(&mut self.network);
                replica.deliver(&mut self.network);
            }
        }
    }

    /// Whether all publishers have their answers, and all messages were consumed.
    fn is_quiet(&self) -> bool {
        let entries = self.group.committed().len();
        self.published.is_answered()
            && self.members.iter().all(|node| self.nodes[*node].replica.is_drained(entries))
    }

    /// Checks the clients' view against the group's log.
    pub(super) fn check(&self) {
        let mut entered: BTreeMap<QueueId, Vec<Message>> = BTreeMap::new();
        let mut requeued: BTreeMap<(QueueId, Seq), usize> = BTreeMap::new();
        let mut expired = BTreeSet::new();
        for entry in self.group.committed() {
            if let Entry::Change(change) = entry {
                let messages = change.entered.iter();
                messages.for_each(|(queue, message)| entered.entry(*queue).or_default().push(*message));
                expired.extend(&change.expired);
                change.requeued.iter().for_each(|&id| *requeued.entry(id).or_default() += 1);
            }
        }
        self.published.check(&entered);
        self.delivered.check(&entered, &requeued, &expired);
        for member in self.members {
            let replica = &self.nodes[member].replica;
            assert_eq!(replica.taken(), self.nodes[self.members[0]].replica.taken());
            assert!(replica.is_drained(self.group.committed().len()), "messages are stuck");
        }
        for node in &self.nodes {
            assert!(
                !node.lane.is_full()
                    && (0..QUEUES as u64).all(|queue| !node.lane.is_throttling(QueueId(queue)))
            );
        }
    }
}
