//! The proxy queues that have messages, and their limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_settings::{Overflow, QueueSettings};
use posthouse_model::sync::Mutex;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::update::update;
use posthouse_vhosts::replication::nodes::NodeNumber;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::{VirtualHost, replies};
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::cluster::remote::{Shard, Shards};
use crate::cluster::requests::relay::Command;

/// A buffer has at most one message for so many bytes of its limit, or empty messages would have no limit.
const MESSAGE_BYTES_MIN: u64 = 128;

/// The proxy queues that have messages.
#[derive(Default)]
pub(crate) struct Buffers {
    /// Bytes of bodies in one of them.
    max_bytes: u64,
    by_id: Mutex<BTreeMap<QueueId, Buffer>>,
    /// Rises when a buffer comes or goes, or is for another lane.
    generation: AtomicU64,
    /// The nodes that take the buffers of this one while it is drained.
    pub(super) heirs: Mutex<Vec<NodeNumber>>,
}

/// A proxy queue that has messages.
#[derive(Clone)]
pub(super) struct Buffer {
    pub(super) proxy: Arc<QueueHandle>,
    /// The end of the numbers of its buffered messages. Later ones belong to the remainder of a conversion.
    pub(super) end: Seq,
    pub(super) destination: Destination,
}

/// Where the messages of a buffer go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// To the queue's home node.
    Home,
    /// To any node, because this one is drained. The thread for the home node chooses.
    Anywhere,
    /// To the buffer of this node.
    Node(NodeNumber),
}

impl Buffers {
    pub(in crate::cluster::remote) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    /// Makes a proxy queue refuse what exceeds the limit of buffers, or that of the queue which it stands for.
    pub(in crate::cluster::remote) fn limit(
        &self,
        services: &Services,
        vhost: &VirtualHost,
        proxy: &Arc<QueueHandle>,
    ) {
        let own = vhost.settings_at_leader(proxy);
        let lower = |limit: u64, other: Option<u64>| {
            Some(other.filter(|_| own.refuses()).unwrap_or(limit).min(limit))
        };
        let settings = QueueSettings {
            max_length: lower(self.max_bytes / MESSAGE_BYTES_MIN, own.max_length),
            max_length_bytes: lower(self.max_bytes, own.max_length_bytes),
            overflow: Overflow::RejectPublish,
            ..QueueSettings::default()
        };
        update(services, proxy, |state, _| {
            if *state.machine.settings() != settings {
                state.machine.set_settings(settings);
                paging::survey(services, proxy, state);
            }
        });
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Makes all threads look at the buffers again.
    pub(in crate::cluster::remote) fn note_change(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Whether a proxy queue has messages to send.
    pub(crate) fn contains(&self, id: QueueId) -> bool {
        self.by_id.lock().contains_key(&id)
    }

    pub(super) fn get(&self, id: QueueId) -> Option<Buffer> {
        self.by_id.lock().get(&id).cloned()
    }

    fn all(&self) -> Vec<Buffer> {
        self.by_id.lock().values().cloned().collect()
    }

    pub(super) fn set_destination(&self, id: QueueId, destination: Destination) {
        self.by_id.lock().entry(id).and_modify(|buffer| buffer.destination = destination);
        self.note_change();
    }

    /// Forgets a buffer, unless it has got messages from `end` on.
    pub(crate) fn remove(&self, id: QueueId, end: Seq) {
        if self.by_id.lock().extract_if(id..=id, |_, buffer| buffer.end <= end).count() > 0 {
            self.note_change();
        }
    }
}

/// The number that the next message of a proxy queue gets.
pub(super) fn next_seq(proxy: &QueueHandle) -> Seq {
    proxy.lock().machine.next_seqs().into_iter().max().unwrap_or_default()
}

fn messages_in(proxy: &QueueHandle) -> u64 {
    let state = proxy.lock();
    state.machine.ready() + state.machine.delayed()
}

/// Returns whether a node has buffered messages.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HasBuffered {
    /// For the queue with this id.
    ForQueue(u64),
    /// For any queue of the node with this number. Also true while it would buffer the next ones.
    ForNode(u16),
}

impl Command for HasBuffered {
    const NAME: &str = "has_buffered";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl HasBuffered {
    pub(crate) fn run(self, broker: &Broker) -> bool {
        match self {
            Self::ForQueue(id) => {
                let queue = broker.vhosts().queue_by_id(QueueId(id));
                queue.is_some_and(|queue| queue.is_proxy && messages_in(&queue) > 0)
                    || broker.has_remainder_for(|successor| successor == QueueId(id))
            }
            Self::ForNode(number) => {
                let Some(shards) = broker.shards.get().filter(|_| broker.has_joined()) else { return true };
                shards.node(NodeNumber(number)).is_none_or(|shard| {
                    let is_open = shard.lock().wants.is_open;
                    !is_open
                        || !shards.buffers_for(&shard, NodeNumber(number)).is_empty()
                        || broker.has_remainder_for(|successor| NodeNumber::of(successor).0 == number)
                })
            }
        }
    }
}

impl Shards {
    /// Has the messages in a proxy queue sent to its home node, as soon as that is possible.
    pub(crate) fn note_buffered(&self, proxy: &Arc<QueueHandle>) {
        if messages_in(proxy) == 0 || proxy.lock().is_replaced() {
            return;
        }
        let new = Buffer { proxy: proxy.clone(), end: next_seq(proxy), destination: Destination::Home };
        let mut by_id = self.buffers.by_id.lock();
        if let Some(known) = by_id.get_mut(&proxy.id) {
            known.end = known.end.max(new.end);
            return;
        }
        by_id.insert(proxy.id, new);
        drop(by_id);
        self.buffers.note_change();
        self.lane_to(proxy).waker.resume();
    }

    /// The buffers for the queues of a node's shard, and those that are handed on to that node.
    pub(super) fn buffers_for(&self, shard: &Arc<Shard>, node: NodeNumber) -> BTreeSet<QueueId> {
        let is_for_it = |buffer: &Buffer| {
            buffer.destination == Destination::Node(node) || Arc::ptr_eq(&self.lane_to(&buffer.proxy), shard)
        };
        self.buffers.all().into_iter().filter(is_for_it).map(|buffer| buffer.proxy.id).collect()
    }

    /// Sends what this node has buffered to one of `heirs`, if the home nodes are down.
    pub fn hand_on_buffers(&self, heirs: Vec<NodeNumber>) {
        *self.buffers.heirs.lock() = heirs;
        for Buffer { proxy, destination, .. } in self.buffers.all() {
            if destination == Destination::Home && replies::way_to(&proxy).is_none() {
                self.buffers.set_destination(proxy.id, Destination::Anywhere);
            }
        }
        self.wake();
    }

    /// Counts the messages that this node has buffered for the queues of others.
    pub fn count_buffered(&self, vhosts: &VirtualHosts) -> u64 {
        let queues = self.buffers.all().into_iter().filter_map(|buffer| vhosts.queue_by_id(buffer.proxy.id));
        queues
            .filter(|queue| queue.is_proxy && replies::way_to(queue).is_none())
            .map(|proxy| messages_in(&proxy))
            .sum()
    }

    /// Leaves the messages of a converted queue's proxy to the conversion. Returns false while earlier messages are
    /// still on their way to its former home node.
    pub fn give_up_buffer(&self, proxy: &QueueHandle) -> bool {
        let (shard, is_buffered) = (self.lane_to(proxy), self.buffers.get(proxy.id).is_some());
        let wants = &mut shard.lock().wants;
        if is_buffered && shard.home.is_some() && wants.is_open || wants.has_messages_for(proxy.id) {
            return false;
        }
        wants.withdraw_copies(proxy.id);
        self.buffers.remove(proxy.id, Seq::MAX);
        true
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: HasBuffered| Ok(command.run(broker)));
}
