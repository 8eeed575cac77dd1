//! Serves other nodes' requests for a shard that this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use posthouse_cluster::consuming::{ConsumingFrame, Deliveries, Leader};
use posthouse_cluster::lanes::LaneFrame;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::run::{Limits, TakeEnd};

use super::batches::Batches;
use super::buffering::Buffering;
use super::remote_consumers::{Changing, Get, RemoteConsumer, RemoteConsumers};
use super::{Arrived, Done, PeerMessage, Shard, answer};
use crate::broker::Broker;
use crate::cluster::nodes::NodeNumber;
use crate::cluster::replicated::GroupId;
use crate::queue::operations;
use crate::queue::services::Services;
use crate::session::waker::Inbox;

/// Messages held by a node's clients are requeued once the node has been unreachable for this long.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long a new leader waits for nodes to report the messages their clients hold, before it delivers the rest.
const HOLD_TIME: Duration = Duration::from_millis(500);

/// Bytes taken per consumer at once, so that consumers take turns. They fit into a pooled buffer of their node.
const TURN_BYTES: usize = 192 << 10;

pub(super) struct Serving {
    /// Identifies this node's current leadership; `None` while it does not lead.
    leads: Option<u64>,
    leader: Leader,
    consumers: RemoteConsumers,
    /// Consumers whose nodes take messages too slowly, or who wait for a message on disk.
    postponed: Vec<u32>,
    /// Takes the nodes' messages.
    entering: Option<Batches>,
    /// Present if the shard is another node's.
    pub(super) buffering: Option<Buffering>,
    /// The nodes that have called, by their numbers.
    callers: BTreeMap<u16, Caller>,
    /// When delivery starts even if some nodes have not reported their holds.
    opens_at: Option<Instant>,
}

struct Caller {
    /// The calling node's boot number.
    boot: u32,
    /// The call. It is answered by the next one.
    call: Option<Done>,
    lost_since: Option<Instant>,
}

impl Serving {
    /// Creates the state of a node that does not lead the shard.
    pub(super) fn new(shard: &Shard) -> Self {
        Self {
            leads: None,
            leader: Leader::default(),
            consumers: RemoteConsumers::new(shard),
            postponed: Vec::new(),
            entering: None,
            buffering: None,
            callers: BTreeMap::new(),
            opens_at: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.consumers.ready.is_empty() && self.leader.is_open()
    }

    /// Returns the time at which the thread must wake up even without an event.
    pub(super) fn opens_at(&self) -> Option<Instant> {
        self.opens_at
    }

    /// Whether it waits for something that may not wake the thread.
    pub(super) fn must_poll(&self, shard: &Shard) -> bool {
        self.entering.as_ref().is_some_and(Batches::must_poll)
            || self.buffering.as_ref().is_some_and(|buffering| buffering.must_poll(shard))
    }

    /// Starts a new leadership, or stops leading.
    pub(super) fn change_role(&mut self, broker: &Arc<Broker>, shard: &Arc<Shard>, leads: Option<u64>) {
        if self.leads == leads {
            return;
        }
        self.leads = leads;
        std::mem::replace(&mut self.consumers, RemoteConsumers::new(shard)).dismiss(broker);
        self.postponed.clear();
        (self.entering, self.leader, self.opens_at) = (None, Leader::default(), None);
        if leads.is_none() {
            return;
        }
        self.entering = Some(Batches::new(broker, shard));
        if shard.group != 0 {
            // The nodes may hold messages from an earlier leader.
            let nodes = shard.nodes.read();
            self.leader = Leader::lead(nodes.keys().copied().map(u64::from));
            drop(nodes);
            self.opens_at = Some(Instant::now() + HOLD_TIME);
        }
        // Nobody has tried to reach them while this node followed.
        self.callers.values_mut().for_each(|caller| caller.lost_since = None);
        for node in self.callers.keys().copied().collect::<Vec<_>>() {
            self.greet(broker, shard, NodeNumber(node));
        }
    }

    /// Welcomes a node again after a lost connection.
    pub(super) fn greet(&mut self, broker: &Broker, shard: &Arc<Shard>, node: NodeNumber) {
        let Some(caller) = self.callers.get_mut(&node.0) else { return };
        let since = *caller.lost_since.get_or_insert_with(Instant::now);
        let (boot, number) = (caller.boot, u64::from(node.0));
        let mut queues = Changing { broker, seats: &mut self.consumers };
        if since.elapsed() > PATIENCE {
            self.leader.lose(number, &mut queues);
            self.callers.remove(&node.0);
            return;
        }
        queues.seats.forget_deleted_queues();
        // The receiver leads a moment before this thread knows of it, and would take batches that enter no queue.
        let welcome = self.leads.and_then(|_| shard.receiver().welcome(number, boot));
        if let Some(welcome) = welcome {
            self.leader.welcome(number, boot, welcome.epoch, &mut queues);
            // Sent to another boot, the welcome would answer for messages that this node never received from it.
            shard.send_to_start(node, Some(boot), PeerMessage::Lane(LaneFrame::Welcome(welcome)));
        }
    }

    /// Handles a node's request.
    pub(super) fn receive(&mut self, broker: &Arc<Broker>, shard: &Arc<Shard>, arrived: Arrived) {
        let Arrived { from, said, done } = arrived;
        let number = u64::from(from.0);
        match said {
            PeerMessage::Lane(LaneFrame::Call { boot }) => {
                let caller =
                    self.callers.entry(from.0).or_insert(Caller { boot, call: None, lost_since: None });
                (caller.boot, caller.lost_since) = (boot, None);
                answer(std::mem::replace(&mut caller.call, done));
                return self.greet(broker, shard, from);
            }
            PeerMessage::Lane(LaneFrame::Batch(batch)) => {
                let fences =
                    match self.entering.as_mut().map(|batches| batches.take(broker, shard, number, batch)) {
                        Some(Ok(fences)) => fences,
                        Some(Err(problem)) => return shard.refuse(from, &problem),
                        None => Vec::new(),
                    };
                for marks in fences {
                    Changing { broker, seats: &mut self.consumers }.enforce_fence(&marks);
                }
            }
            PeerMessage::Consuming(ConsumingFrame::Requests(requests)) => {
                let mut queues = Changing { broker, seats: &mut self.consumers };
                self.leader.receive(number, requests, &mut queues);
                for (queue, node) in std::mem::take(&mut queues.seats.taken_over) {
                    self.leader.take_over(queue, node, &mut queues);
                }
            }
            _ => {}
        }
        for (node, consumer) in self.consumers.displaced.drain(..) {
            self.leader.end(node, consumer, Bytes::from_static(b"another connection has its session"));
        }
        if let Some(caller) = self.callers.get_mut(&from.0) {
            caller.lost_since = None;
        }
        answer(done);
    }

    /// Delivers messages to consumers that were woken, and sends pending notices to nodes.
    pub(super) fn serve(&mut self, broker: &Arc<Broker>, shard: &Arc<Shard>) {
        let mut inbox = Inbox::default();
        shard.waker.take(&mut inbox);
        if self.leads.is_none() {
            return;
        }
        self.consumers.ready.extend(inbox.ready.into_iter().chain(self.postponed.drain(..)));
        for slot in inbox.cancelled.take() {
            if let Some(RemoteConsumer { node, consumer, .. }) = self.consumers.remove_cancelled(slot) {
                self.leader.end(node, consumer, Bytes::from_static(b"the queue was deleted"));
            }
        }
        self.open(broker, shard);
        if self.leader.is_open() {
            for _ in 0..self.consumers.ready.len() {
                let Some(slot) = self.consumers.ready.pop_front() else { break };
                self.deliver(broker.services(), shard, slot);
            }
        }
        // Settlements are in the log already, or will be in these entries of the group.
        let groups = broker.services().groups();
        let group = groups.zip(GroupId::new(shard.group));
        if let Some((begun, applied)) = group.map_or(Some((0, 0)), |(groups, group)| groups.progress(group)) {
            self.leader.propose(begun);
            self.leader.apply(applied);
        }
        for (node, notices) in self.leader.notices() {
            shard.send(NodeNumber(node as u16), PeerMessage::Consuming(ConsumingFrame::Notices(notices)));
        }
        if let Some(entering) = &mut self.entering {
            entering.answer(broker, shard);
        }
    }

    /// Starts delivering once all nodes have reported their holds, or the wait has timed out.
    fn open(&mut self, broker: &Broker, shard: &Shard) {
        let Some(opens_at) = self.opens_at else { return };
        if opens_at <= Instant::now() {
            self.leader.open();
        }
        if self.leader.is_open() {
            self.opens_at = None;
            GroupId::new(shard.group).into_iter().for_each(|group| broker.open_queues(group));
            self.consumers.list_all();
            shard.lock().opened = self.leads;
        }
    }

    fn deliver(&mut self, services: &Services, shard: &Arc<Shard>, slot: u32) {
        let Some(RemoteConsumer { node, consumer, id, gets, queue, .. }) = self.consumers.get(slot) else {
            return;
        };
        let (node, consumer, queue) = (*node, *consumer, queue.clone());
        if shard.is_congested(NodeNumber(node as u16)) {
            return self.postponed.push(slot);
        }
        let (limits, services) = (self.leader.limits(node, consumer), services);
        let (mut runs, mut left) = (Vec::new(), None);
        match limits {
            None if gets.is_some() => {}
            None => return operations::block(services, &queue, *id),
            Some(_) if gets.is_some() => match operations::get(services, &queue, false, &shard.waker) {
                (_, Some(run), ready) => {
                    runs.push(run);
                    left = (*gets == Some(Get::Counted)).then_some(ready);
                }
                (TakeEnd::NeedsPageIn, ..) => self.postponed.push(slot),
                // The leadership has just ended, so the queue only seems empty.
                _ if queue.lock().machine.is_following() => self.postponed.push(slot),
                _ => {
                    self.consumers.remove(slot);
                    self.leader.end(node, consumer, Bytes::from_static(b"the queue is empty"));
                }
            },
            Some(Limits { messages, bytes }) => {
                let limits = Limits { messages, bytes: bytes.min(TURN_BYTES) };
                let taken = operations::take(services, &queue, *id, limits, false, &mut runs);
                if taken.end == TakeEnd::Limit {
                    self.consumers.ready.push_back(slot);
                }
            }
        }
        if runs.is_empty() {
            return;
        }
        match self.leader.deliver(node, consumer, &runs) {
            Some(deliveries) => {
                let deliveries = ConsumingFrame::Deliveries(Deliveries { left, ..deliveries });
                shard.send(NodeNumber(node as u16), PeerMessage::Consuming(deliveries));
            }
            // The consumer has just ended.
            None => {
                let ranges: Vec<_> = runs.iter().map(|run| (run.first_seq, run.last_seq())).collect();
                operations::requeue(services, &queue, &ranges, Return::Released);
            }
        }
    }
}
