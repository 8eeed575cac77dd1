//! The leader's state for consumers on other nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::run::{Limits, Run};

use super::held::Held;
use super::{Credit, Delivered, Deliveries, Notices, Request, Requests, Settlement};
use crate::lanes::{Epoch, bytes_of};

/// Details of a consumer that its queue has accepted.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Attached {
    /// Whether it reads a stream: others get its messages, too, and none of them is requeued.
    pub is_reader: bool,
    /// The reader's first message, if known.
    pub begins_at: Option<Seq>,
}

/// The queues that this node leads.
pub trait Queues {
    /// Adds a consumer to its queue. It can take messages once it is [served](Self::serve).
    ///
    /// # Errors
    /// The queue refuses it, for a reason that the broker encodes.
    fn attach(
        &mut self,
        node: u64,
        consumer: ConsumerId,
        queue: QueueId,
        arguments: &Bytes,
    ) -> Result<Attached, Bytes>;

    /// Removes a consumer.
    fn detach(&mut self, node: u64, consumer: ConsumerId, queue: QueueId);

    /// Signals that a consumer can take messages; [`Leader::limits`] returns how many.
    fn serve(&mut self, node: u64, consumer: ConsumerId, queue: QueueId);

    /// Marks the given messages as unacknowledged where they are ready, because a client holds them. Returns the
    /// messages marked.
    fn claim(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)>;

    /// Settles messages that are unacknowledged.
    fn settle(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], how: Settlement);

    /// Settles messages for a reader whose offset is stored.
    fn read(&mut self, node: u64, consumer: ConsumerId, ranges: &[(Seq, Seq)], how: Settlement);
}

/// The leader's state for consumers on other nodes. Empty on a follower.
#[derive(Default, Debug)]
pub struct Leader {
    nodes: BTreeMap<u64, Node>,
    /// Nodes that have not yet reported the messages their clients hold.
    awaited: BTreeSet<u64>,
}

#[derive(Debug)]
struct Node {
    boot: u32,
    epoch: Epoch,
    consumers: BTreeMap<ConsumerId, Consumer>,
    held: Held,
    /// The holds reported so far, until the report is complete.
    claimed: Option<Held>,
    /// The last settlement that was made.
    settled: u64,
    /// Positions in the group's log, and the last settlement before each.
    proposed: VecDeque<(u64, u64)>,
    /// Notices not yet sent to the node.
    notices: Notices,
    has_news: bool,
}

#[derive(Debug)]
struct Consumer {
    queue: QueueId,
    is_reader: bool,
    credit: Credit,
    /// The amount delivered so far.
    sent: Credit,
}

impl Leader {
    /// Begins to lead. These nodes are connected, and may hold messages.
    pub fn lead(nodes: impl IntoIterator<Item = u64>) -> Self {
        Self { nodes: BTreeMap::new(), awaited: nodes.into_iter().collect() }
    }

    /// Whether messages may be delivered, to clients of this node too.
    pub fn is_open(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Starts delivering even though some nodes have not reported their holds.
    pub fn open(&mut self) {
        self.awaited.clear();
    }

    /// Registers a reconnected node, welcomed with this epoch. Its consumers must attach again.
    pub fn welcome(&mut self, node: u64, boot: u32, epoch: Epoch, queues: &mut impl Queues) {
        if self.nodes.get(&node).is_some_and(|known| known.boot != boot) {
            self.lose(node, queues);
            self.nodes.remove(&node);
        }
        self.disconnect(node, queues);
        let known = self.nodes.entry(node).or_insert_with(|| Node::new(boot));
        known.epoch = epoch;
        known.forget_claims();
        known.claimed = Some(Held::default());
        known.notices = Notices { epoch, settled: known.notices.settled, ..Notices::default() };
        known.has_news = known.notices.settled > 0;
    }

    /// Handles the loss of a node's connection. Its clients keep the messages they hold.
    pub fn disconnect(&mut self, node: u64, queues: &mut impl Queues) {
        let known = self.nodes.get_mut(&node);
        for (id, consumer) in known.map(|known| std::mem::take(&mut known.consumers)).unwrap_or_default() {
            queues.detach(node, id, consumer.queue);
        }
    }

    /// Requeues the messages held by a node that has died or been unreachable for too long.
    pub fn lose(&mut self, node: u64, queues: &mut impl Queues) {
        self.disconnect(node, queues);
        self.awaited.remove(&node);
        // Its settlements are remembered in case the node returns.
        let Some(lost) = self.nodes.get_mut(&node) else { return };
        lost.forget_claims();
        for (queue, ranges) in std::mem::take(&mut lost.held).iter() {
            queues.settle(queue, &ranges, Settlement::Requeued(Return::Failed));
        }
    }

    /// Gives a node's consumer sole use of a queue: messages held by other nodes are requeued.
    pub fn take_over(&mut self, queue: QueueId, node: u64, queues: &mut impl Queues) {
        for (_, other) in self.nodes.iter_mut().filter(|(other, _)| **other != node) {
            let mut ranges = other.held.take(queue, &[(0, Seq::MAX)]);
            ranges.extend(other.claimed.iter_mut().flat_map(|held| held.take(queue, &[(0, Seq::MAX)])));
            if !ranges.is_empty() {
                ranges.sort_unstable();
                queues.settle(queue, &ranges, Settlement::Requeued(Return::Released));
            }
        }
    }

    /// Handles a node's requests. Requests that came over an older connection are dropped.
    pub fn receive(&mut self, node: u64, requests: Requests, queues: &mut impl Queues) {
        let Some(known) = self.nodes.get_mut(&node).filter(|known| known.epoch == requests.epoch) else {
            return;
        };
        for request in requests.requests {
            match request {
                Request::Hold { queue, ranges } => known.hold(queue, &ranges, queues),
                Request::Held => {
                    known.requeue_lost(queues);
                    self.awaited.remove(&node);
                }
                Request::Settle { number, queue, ranges, how } => {
                    if number > known.settled {
                        known.settled = number;
                        known.settle(queue, &ranges, how, queues);
                    }
                }
                Request::Attach { consumer, queue, arguments } => {
                    known.has_news = true;
                    match queues.attach(node, consumer, queue, &arguments) {
                        Ok(Attached { is_reader, begins_at }) => {
                            let (credit, sent) = Default::default();
                            known.consumers.insert(consumer, Consumer { queue, is_reader, credit, sent });
                            known.notices.attached.push(consumer);
                            known.notices.begun.extend(begins_at.map(|next| (consumer, next)));
                        }
                        Err(reason) => known.notices.ended.push((consumer, reason)),
                    }
                }
                Request::Detach { consumer } => {
                    if let Some(removed) = known.consumers.remove(&consumer) {
                        queues.detach(node, consumer, removed.queue);
                    }
                }
                Request::Credit { consumer, credit } => {
                    if let Some(known) = known.consumers.get_mut(&consumer) {
                        known.credit = credit;
                        queues.serve(node, consumer, known.queue);
                    }
                }
                Request::Read { consumer, ranges, how } => {
                    if known.consumers.contains_key(&consumer) {
                        queues.read(node, consumer, &ranges, how);
                    }
                }
            }
        }
    }

    /// Returns how much a consumer can take now; `None` if it must wait until it is served.
    pub fn limits(&self, node: u64, consumer: ConsumerId) -> Option<Limits> {
        let Consumer { credit, sent, .. } = self.nodes.get(&node)?.consumers.get(&consumer)?;
        let messages = credit.messages.saturating_sub(sent.messages).min(u32::MAX.into()) as u32;
        let bytes = credit.bytes.saturating_sub(sent.bytes) as usize;
        (self.is_open() && messages > 0 && bytes > 0).then_some(Limits { messages, bytes })
    }

    /// Makes a frame of messages that a consumer has taken. `None` if the consumer has ended: they must be requeued.
    pub fn deliver(&mut self, node: u64, consumer: ConsumerId, runs: &[Run]) -> Option<Deliveries> {
        let Node { epoch, consumers, held, .. } = self.nodes.get_mut(&node)?;
        let known = consumers.get_mut(&consumer)?;
        let runs: Vec<Delivered> = runs.iter().map(delivered).collect();
        for run in &runs {
            if !known.is_reader {
                held.add(known.queue, &[(run.first, run.last())]);
            }
            known.sent.messages += u64::from(run.count);
            known.sent.bytes += run.records.len() as u64;
        }
        Some(Deliveries { epoch: *epoch, consumer, queue: known.queue, runs, left: None })
    }

    /// Cancels a consumer because its queue was deleted or moved.
    pub fn end(&mut self, node: u64, consumer: ConsumerId, reason: Bytes) {
        if let Some(node) = self.nodes.get_mut(&node)
            && node.consumers.remove(&consumer).is_some()
        {
            node.notices.ended.push((consumer, reason));
            node.has_news = true;
        }
    }

    /// Records that all settlements so far are in the group's log before this position.
    pub fn propose(&mut self, position: u64) {
        for node in self.nodes.values_mut() {
            if node.settled > node.proposed.back().map_or(node.notices.settled, |&(_, settled)| settled) {
                node.proposed.push_back((position, node.settled));
            }
        }
    }

    /// Records that the group's log is applied up to this position.
    pub fn apply(&mut self, position: u64) {
        for node in self.nodes.values_mut() {
            while let Some((_, settled)) = node.proposed.pop_front_if(|(proposed, _)| *proposed <= position) {
                node.notices.settled = settled;
                node.has_news = true;
            }
        }
    }

    /// Returns the notices accumulated for each node since the last call.
    pub fn notices(&mut self) -> Vec<(u64, Notices)> {
        let mut news = Vec::new();
        for (&id, Node { notices, has_news, .. }) in &mut self.nodes {
            if std::mem::take(has_news) {
                let next = Notices { epoch: notices.epoch, settled: notices.settled, ..Notices::default() };
                news.push((id, std::mem::replace(notices, next)));
            }
        }
        news
    }
}

impl Node {
    fn new(boot: u32) -> Self {
        Self {
            boot,
            epoch: Epoch::default(),
            consumers: BTreeMap::new(),
            held: Held::default(),
            claimed: None,
            settled: 0,
            proposed: VecDeque::new(),
            notices: Notices::default(),
            has_news: false,
        }
    }

    /// Records that clients of the node hold these messages, so that a new leader does not deliver them elsewhere.
    fn hold(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], queues: &mut impl Queues) {
        let missing = self.held.missing(queue, ranges);
        if !missing.is_empty() {
            self.held.add(queue, &queues.claim(queue, &missing));
        }
        if let Some(claimed) = &mut self.claimed {
            let held = self.held.take(queue, ranges);
            claimed.add(queue, &held);
        }
    }

    /// Discards an incomplete report of holds after the connection broke.
    fn forget_claims(&mut self) {
        for (queue, ranges) in self.claimed.take().iter().flat_map(Held::iter) {
            self.held.add(queue, &ranges);
        }
    }

    /// Requeues deliveries that the node has not reported as held: they were lost in transit.
    fn requeue_lost(&mut self, queues: &mut impl Queues) {
        let Some(claimed) = self.claimed.take() else { return };
        for (queue, ranges) in std::mem::replace(&mut self.held, claimed).iter() {
            queues.settle(queue, &ranges, Settlement::Requeued(Return::Released));
        }
    }

    fn settle(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], how: Settlement, queues: &mut impl Queues) {
        // A new leader has no holds for these messages, because they were already settled.
        let mut known = self.claimed.as_mut().map(|claimed| claimed.take(queue, ranges)).unwrap_or_default();
        known.extend(self.held.take(queue, ranges));
        let mut there = Held::default();
        there.add(queue, &known);
        let missing = there.missing(queue, ranges);
        if !missing.is_empty() {
            known.extend(queues.claim(queue, &missing));
        }
        if !known.is_empty() {
            known.sort_unstable();
            queues.settle(queue, &known, how);
        }
    }
}

/// Converts a run without copying its records.
fn delivered(run: &Run) -> Delivered {
    let start = run.offset as usize;
    Delivered {
        first: run.first_seq,
        count: run.count,
        redelivered: run.redelivered,
        attempts: run.attempts,
        records: bytes_of(run.chunk.clone()).slice(start..start + run.bytes()),
    }
}
