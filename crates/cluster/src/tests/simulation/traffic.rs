//! What clients do, and the frames that it causes between their nodes and the leader.

use super::cluster::Cluster;
use super::network::Event;
use super::node::Node;
use super::{NODES, SERVING};
use crate::consuming::ConsumingFrame;
use crate::lanes::LaneFrame;
use crate::link::kind;

/// How long messages live, in ticks.
const TIME_TO_LIVE: i64 = 100;

impl Cluster {
    /// Lets one node do one thing.
    pub(super) fn act(&mut self) {
        let node = self.random.below(NODES);
        let Some(state) = self.nodes[node].awake().map(|process| process.state.clone()) else { return };
        match self.random.below(30) {
            0 => self.publish(node),
            1..=4 => self.send(node),
            5..=14 => _ = self.receive(),
            15..=18 => state.replica(SERVING).answer(&mut self.network),
            19..=22 => state.replica(SERVING).deliver(&mut self.network),
            23..=25 => self.consume(node),
            26..=27 => self.nodes[node].clients.change(&mut self.random),
            28 if self.expires => {
                state.replica(SERVING).expire(self.time + self.nodes[node].clock - TIME_TO_LIVE)
            }
            _ => self.connect(node),
        }
    }

    /// Lets all nodes do all that is due, and their clients take everything.
    pub(super) fn serve_all(&mut self) {
        for node in 0..NODES {
            self.connect(node);
            self.nodes[node].clients.drain();
            self.consume(node);
            self.send(node);
        }
        while self.receive() {}
        for process in self.nodes.iter().filter_map(Node::awake) {
            let mut replica = process.state.replica(SERVING);
            replica.relieve();
            if !self.delivered.is_patient {
                replica.open_queues();
            }
            replica.answer(&mut self.network);
            replica.deliver(&mut self.network);
        }
    }

    fn connect(&mut self, node: usize) {
        for to in (0..NODES).filter(|to| self.nodes[*to].process.is_some()) {
            self.network.connect(node, self.nodes[node].boot, to);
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
        let awake = std::array::from_fn(|node| self.nodes[node].awake().is_some());
        let Some((at, end, from, event)) = self.network.next_event(awake, &mut self.random) else {
            return false;
        };
        let Node { lane, clock, clients, leader, process, term_at_start, .. } = &mut self.nodes[at];
        let mut replica = process.as_ref().unwrap().state.replica(SERVING);
        match event {
            Event::Opened { boot } => replica.open(from, end, boot, &mut self.network),
            Event::Closed => {
                replica.close(from, end);
                if leader.take_if(|leader| *leader == end).is_some() {
                    lane.disconnect();
                    clients.remote.disconnect();
                }
            }
            Event::Frame(frame) if frame.kind < kind::REQUESTS => {
                let mut answers = Vec::new();
                match LaneFrame::decode(&frame).unwrap() {
                    LaneFrame::Batch(batch) => {
                        replica.take(from, &batch, self.time + *clock, &mut self.random)
                    }
                    LaneFrame::Welcome(welcome) => {
                        let epoch = welcome.epoch;
                        if lane.welcome(welcome, &mut answers).unwrap() {
                            *leader = Some(end);
                            clients.remote.welcome(epoch);
                            self.delivered.has_two_leaders |= epoch.term < *term_at_start;
                        }
                    }
                    LaneFrame::Answers(from) => lane.answer(from, &mut answers).unwrap(),
                    LaneFrame::Call { .. } => panic!("connections are events here"),
                }
                answers.into_iter().for_each(|answer| self.published.answer(answer));
            }
            Event::Frame(frame) => match ConsumingFrame::decode(&frame).unwrap() {
                ConsumingFrame::Requests(requests) => replica.receive(from, requests),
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
}
