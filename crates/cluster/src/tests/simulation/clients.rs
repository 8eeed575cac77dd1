//! A node's consumers and their deliveries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::run::Limits;
use posthouse_queue::removal::removed::Reason;

use super::QUEUES;
use super::publishing::Message;
use super::random::Random;
use crate::consuming::{Consumers, Event, Settlement};

/// The clients of one node that consume.
#[derive(Default, Debug)]
pub(super) struct Clients {
    pub(super) remote: Consumers,
    /// The queue of each consumer.
    queues: BTreeMap<ConsumerId, QueueId>,
    next: ConsumerId,
    /// Their unsettled messages.
    held: Vec<(QueueId, Seq)>,
}

/// The deliveries to all clients.
#[derive(Default, Debug)]
pub(super) struct Delivered {
    /// The node whose client holds each message, or settled it other than by requeueing.
    owners: BTreeMap<(QueueId, Seq), usize>,
    /// How often clients have requeued each message.
    requeued: BTreeMap<(QueueId, Seq), usize>,
    /// Whether leaders wait for all nodes.
    pub(super) is_patient: bool,
    /// Whether a restarted node has turned to a deposed leader. The successor's roll call had only its earlier process.
    pub(super) has_two_leaders: bool,
    messages: BTreeMap<(QueueId, Seq), Message>,
    /// Messages delivered without the redelivered flag.
    unmarked: BTreeSet<(QueueId, Seq)>,
    /// The last such message per consumer, by node, boot number and consumer.
    last: BTreeMap<(usize, u32, ConsumerId), Seq>,
    /// Messages acknowledged or rejected, and the node of the client that did so, if it has not died since.
    settled: BTreeMap<(QueueId, Seq), Option<usize>>,
}

impl Clients {
    /// A client starts or stops consuming, or asks for more.
    pub(super) fn change(&mut self, random: &mut Random) {
        let known: Vec<ConsumerId> = self.queues.keys().copied().collect();
        match known.get(random.below(3)) {
            None => self.attach(QueueId(random.below(QUEUES) as u64)),
            Some(&id) if random.once_in(10) => self.detach(id),
            Some(&id) => {
                self.remote.want(id, if random.once_in(5) { u32::MAX } else { random.below(5) as u32 })
            }
        }
    }

    fn attach(&mut self, queue: QueueId) {
        self.next += 1;
        self.queues.insert(self.next, queue);
        self.remote.attach(self.next, queue, Bytes::from_static(b"arguments"));
    }

    fn detach(&mut self, id: ConsumerId) {
        self.queues.remove(&id);
        self.remote.detach(id);
    }

    pub(super) fn notice(&mut self, event: &Event) {
        match event {
            Event::Attached(id) | Event::Exhausted(id) | Event::Informed(id) => {
                assert!(self.queues.contains_key(id))
            }
            Event::Ended(..) => panic!("no queue ends a consumer"),
        }
    }

    /// Lets clients take the messages that have arrived.
    pub(super) fn take(&mut self, at: (usize, u32), delivered: &mut Delivered, random: &mut Random) {
        for (&id, &queue) in &self.queues {
            let limits = Limits { messages: 1 + random.below(3) as u32, bytes: random.below(200) };
            let (acknowledges, mut runs) = (random.once_in(4), Vec::new());
            self.remote.take(id, limits, acknowledges, &mut runs);
            for (run, (seq, record)) in
                runs.iter().flat_map(|run| run.records().map(move |record| (run, record)))
            {
                let message = Message::of(&record);
                delivered.note((at.0, at.1, id), (queue, seq), message, run.redelivered);
                if acknowledges {
                    delivered.settled.insert((queue, seq), Some(at.0));
                } else {
                    self.held.push((queue, seq));
                }
            }
        }
    }

    /// Lets clients settle some of their messages.
    pub(super) fn settle(&mut self, node: usize, delivered: &mut Delivered, random: &mut Random) {
        for _ in 0..random.below(self.held.len() + 1) {
            let (queue, seq) = self.held.swap_remove(random.below(self.held.len()));
            let how = match random.below(6) {
                0 => {
                    delivered.owners.remove(&(queue, seq));
                    *delivered.requeued.entry((queue, seq)).or_default() += 1;
                    Settlement::Requeued(Return::Nacked)
                }
                1 => Settlement::Rejected(Reason::Rejected),
                _ => Settlement::Acknowledged,
            };
            if !matches!(how, Settlement::Requeued(_)) {
                delivered.settled.insert((queue, seq), Some(node));
            }
            self.remote.settle(queue, &[(seq, seq)], how);
        }
    }

    /// Ensures that each queue has a consumer with unlimited demand.
    pub(super) fn drain(&mut self) {
        let queues: BTreeSet<QueueId> = self.queues.values().copied().collect();
        let missing = (0..QUEUES as u64).map(QueueId).filter(|queue| !queues.contains(queue));
        missing.for_each(|queue| self.attach(queue));
        self.queues.keys().for_each(|&id| self.remote.want(id, u32::MAX));
    }
}

impl Delivered {
    pub(super) fn new(is_patient: bool) -> Self {
        Self { is_patient, ..Self::default() }
    }

    /// Whether no message may have two owners.
    fn is_exclusive(&self) -> bool {
        self.is_patient && !self.has_two_leaders
    }

    fn note(
        &mut self,
        at: (usize, u32, ConsumerId),
        id: (QueueId, Seq),
        message: Message,
        redelivered: bool,
    ) {
        assert_eq!(*self.messages.entry(id).or_insert(message), message, "{id:?} has changed");
        let owner = self.owners.insert(id, at.0);
        assert!(
            owner.is_none() || !self.is_exclusive(),
            "{id:?} is delivered to {at:?}, and {owner:?} has it"
        );
        if !redelivered {
            assert!(self.unmarked.insert(id), "{id:?} was delivered again without a mark");
            let before = self.last.insert(at, id.1);
            assert!(before < Some(id.1), "{id:?} was delivered to {at:?} after {before:?}");
        }
    }

    /// A node has died, and its clients with it.
    pub(super) fn orphan(&mut self, node: usize) {
        self.owners.retain(|_, owner| *owner != node);
        let settled = self.settled.values_mut().filter(|by| **by == Some(node));
        settled.for_each(|by| *by = None);
    }

    /// Checks the deliveries against the enqueued messages, all of which were removed, and against the requeue counts.
    pub(super) fn check(
        &self,
        entered: &BTreeMap<QueueId, Vec<Message>>,
        requeued: &BTreeMap<(QueueId, Seq), usize>,
        expired: &BTreeSet<(QueueId, Seq)>,
    ) {
        for (id, count) in requeued {
            assert!(Some(count) <= self.requeued.get(id), "{id:?} was requeued {count} times");
        }
        let mut delivered = 0;
        for (&queue, messages) in entered {
            for (seq, message) in (0..).zip(messages) {
                delivered += usize::from(self.messages.contains_key(&(queue, seq)));
                if expired.contains(&(queue, seq)) {
                    let had =
                        self.settled.get(&(queue, seq)).copied().flatten().filter(|_| self.is_exclusive());
                    assert_eq!(had, None, "{seq} of {queue} has expired, and this node's client had it");
                    continue;
                }
                assert_eq!(
                    self.messages.get(&(queue, seq)),
                    Some(message),
                    "{seq} of {queue} was not delivered"
                );
                assert!(
                    self.settled.contains_key(&(queue, seq)),
                    "{seq} of {queue} is gone without being settled"
                );
            }
        }
        assert_eq!(self.messages.len(), delivered, "a message was delivered that never entered");
    }
}
