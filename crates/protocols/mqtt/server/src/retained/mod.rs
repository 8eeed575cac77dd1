//! Retained messages: the last message with the retain flag of each topic, for clients that subscribe later.
//!
//! They are stored in a durable queue per virtual host, which pages, limits and replicates them like any queue. This
//! module indexes the number of each topic's message. A new subscriber gets copies in its session's queue, in batches:
//! the next batch when that queue is nearly empty, so a slow client costs no more than one batch.

mod backlog;
mod counting;
mod feeding;
mod index;
mod portion;
mod replicated;
mod reviewing;
mod tree;

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_model::text::topic_keys;
use posthouse_mqtt::reason::Reason;
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use posthouse_queue::admission::limits::Capacity;
use posthouse_vhosts::limits::{Kind, Ledger, Share};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::RETAINED as QUEUE;
use posthouse_vhosts::queue::operations;
use tokio::sync::Semaphore;
use tracing::warn;

use crate::failure::Failure;
use crate::own_queue;
pub(crate) use backlog::RetainedBacklog;
use index::Index;

/// One topic in so many may have lost its message before all are checked, which bounds the cost for each that expires.
const STALE_SHARE: usize = 64;

/// Copies and recounts at once. Each takes a blocking thread and may wait for a leader; logins need the others.
static READING: Semaphore = Semaphore::const_new(128);

/// Retained messages by virtual host.
#[derive(Debug)]
pub(crate) struct Retained {
    vhosts: Mutex<HashMap<Name, Arc<Mutex<Topics>>>>,
    /// Unfinished backlogs of offline sessions, by their `qos1` queues.
    offline: Mutex<HashMap<QueueId, Arc<RetainedBacklog>>>,
    pub(crate) limits: Limits,
}

/// Limits of the retained messages of a virtual host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Topics with a retained message.
    pub(crate) topics: usize,
    /// Bytes of their payloads.
    pub(crate) bytes: u64,
}

/// The topics with a retained message in one virtual host.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    pub(crate) queue: Option<Arc<QueueHandle>>,
    pub(crate) kept: Index,
    /// The [`size`] of all messages.
    bytes: u64,
    /// The next message to index from the replicated queue; none before the first.
    pub(crate) next: Option<Seq>,
    /// In a cluster: the new topics and bytes that this node has admitted since its last recount.
    unchecked: Capacity,
    /// The position of the definitions at which the backlog of a session was last stored.
    pub(crate) backlogs_stored_at: u64,
    /// Whether a bridge's message beyond the limits has been logged.
    pub(crate) has_logged_limit: bool,
    /// In a cluster: replaced messages and tombstones that this node must remove if it comes to lead their queue.
    outdated: Vec<(Seq, Seq)>,
    /// What the virtual host's ledger knows of the topics.
    share: Option<Share>,
}

/// The message of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Kept {
    pub(crate) number: Seq,
    pub(crate) payload_bytes: u32,
}

/// The bytes of a message that count towards [`Limits::bytes`]. The limit of topics alone does not bound long ones.
fn size(topic: &str, payload_bytes: usize) -> u64 {
    (payload_bytes + topic.len().saturating_sub(Name::MAX_BYTES)) as u64
}

impl Retained {
    /// Finds the messages that were retained before the start.
    pub(crate) fn load(broker: &Arc<Broker>, limits: Limits) -> Self {
        let retained = Self { vhosts: Mutex::default(), offline: Mutex::default(), limits };
        // In a cluster, the replicated queue is used instead.
        for vhost in broker.vhosts().list().into_iter().filter(|_| !broker.is_in_cluster()) {
            if let Some(queue) = vhost.find_queue(QUEUE) {
                let topics = Topics::load(broker, queue);
                retained.vhosts.lock().insert(vhost.name().clone(), Arc::new(Mutex::new(topics)));
            }
        }
        retained
    }

    /// How many messages there are in all virtual hosts.
    pub(crate) fn count(&self) -> u64 {
        let all: Vec<_> = self.vhosts.lock().values().cloned().collect();
        all.iter().map(|topics| Self::lock(topics).kept.len() as u64).sum()
    }

    /// The topics of a virtual host.
    pub(crate) fn of(&self, vhost: &Name) -> Arc<Mutex<Topics>> {
        self.vhosts.lock().entry(vhost.clone()).or_default().clone()
    }

    /// Whether a topic has a retained message.
    pub(crate) fn has(&self, vhost: &Name, topic: &str) -> bool {
        Self::lock(&self.of(vhost)).kept.contains_key(topic)
    }

    /// Locks the topics of a virtual host. The caller must hold no lock of a queue or a log.
    pub(crate) fn lock(topics: &Mutex<Topics>) -> MutexGuard<'_, Topics> {
        let mut topics = topics.lock();
        let tolerated = topics.kept.len() / STALE_SHARE;
        topics.forget_removed(tolerated);
        topics
    }
}

impl Topics {
    /// Forgets messages that have expired or were deleted with the queue, if they are more than `tolerated`.
    fn forget_removed(&mut self, tolerated: usize) {
        let Some(queue) = self.queue.clone() else { return };
        let mut state = queue.lock();
        if state.deleted {
            *self = Self::default();
            return;
        }
        let removed = self.kept.len().saturating_sub(state.machine.ready() as usize);
        let Some(messages) = state.machine.queue().filter(|_| removed > tolerated) else { return };
        self.kept.retain(|kept| messages.locate(kept.number).is_some());
        self.bytes = self.kept.iter().map(|(name, kept)| size(name, kept.payload_bytes as usize)).sum();
    }

    pub(crate) fn load(broker: &Broker, queue: Arc<QueueHandle>) -> Self {
        let (mut kept, mut replaced) = (Index::default(), Vec::new());
        let read = own_queue::read_all(broker, &queue, &mut |number, record| {
            let name = topic_keys::translate(&record.whole_key());
            // A crash came between a message and the removal of its predecessor.
            let message = Kept { number, payload_bytes: record.body().len() as u32 };
            let former = kept.insert(&name, message).filter(|former| former.number != number);
            // A tombstone, from the backup of a cluster.
            if record.body().is_empty() {
                kept.remove(&name);
                replaced.push((number, number));
            }
            replaced.extend(former.map(|former| (former.number, former.number)));
        });
        if let Err(problem) = read {
            warn!(vhost = %queue.definition.vhost, %problem, "cannot read some retained messages");
        }
        operations::remove(broker.services(), &queue, &replaced);
        let bytes = kept.iter().map(|(name, kept)| size(name, kept.payload_bytes as usize)).sum();
        Self { queue: Some(queue), kept, bytes, ..Self::default() }
    }

    /// Returns the queue, declaring it if needed. If an operator deleted it, its messages are lost.
    pub(crate) fn queue(&mut self, client: &Client) -> Result<Arc<QueueHandle>, BrokerError> {
        if let Some(queue) = &self.queue
            && !queue.lock().deleted
        {
            return Ok(queue.clone());
        }
        (self.bytes, self.next, self.outdated, self.share) = Default::default();
        self.kept = Index::default();
        Ok(self.queue.insert(own_queue::open(client, QUEUE)?).clone())
    }

    /// The number that the next message will have. In a cluster only the queue's leader knows it.
    pub(crate) fn next_number(&self, broker: &Broker) -> Seq {
        if broker.is_in_cluster() {
            return Seq::MAX;
        }
        let last = self.queue.as_ref().and_then(|queue| own_queue::last_number(queue));
        last.map_or(0, |last| last + 1)
    }

    /// Refuses a message that would exceed the topic or byte limit, or for whose new topic there is no memory.
    pub(crate) fn check_capacity(
        &mut self,
        name: &str,
        payload_bytes: usize,
        limits: Limits,
        ledger: &Ledger,
    ) -> Result<(), Failure> {
        if !self.kept.contains_key(name) {
            ledger.admit(Kind::RetainedTopics, index::TOPIC_BYTES + name.len())?;
        }
        self.check_limits(name, payload_bytes, limits).or_else(|_| {
            self.forget_removed(0);
            self.check_limits(name, payload_bytes, limits)
                .inspect_err(|_| ledger.note_refused(Kind::RetainedTopics))
        })
    }

    fn check_limits(&self, name: &str, payload_bytes: usize, limits: Limits) -> Result<(), Failure> {
        let former = self.kept.get(name);
        let text = if self.kept.len() >= limits.topics && former.is_none() {
            format!("expected at most {} topics with a retained message", limits.topics)
        } else {
            let others = self.bytes - former.map_or(0, |former| size(name, former.payload_bytes as usize));
            if others + size(name, payload_bytes) <= limits.bytes {
                return Ok(());
            }
            format!("expected at most {} bytes of retained messages", limits.bytes)
        };
        Err(Failure::new(Reason::QUOTA_EXCEEDED, text))
    }

    /// Records the queue's last message as the retained message of a topic.
    pub(crate) fn insert(
        &mut self,
        client: &Client,
        name: &str,
        queue: &Arc<QueueHandle>,
        payload_bytes: usize,
    ) {
        let Some(number) = own_queue::last_number(queue) else { return };
        let message = Kept { number, payload_bytes: payload_bytes as u32 };
        if let Some(former) = self.note(name, message) {
            operations::remove(client.broker.services(), queue, &[(former, former)]);
        }
    }

    /// Records the message of a topic. Returns the number of the message that it replaces.
    pub(crate) fn note(&mut self, name: &str, message: Kept) -> Option<Seq> {
        self.bytes += size(name, message.payload_bytes as usize);
        let former = self.kept.insert(name, message)?;
        self.bytes -= size(name, former.payload_bytes as usize);
        Some(former.number).filter(|number| *number != message.number)
    }

    /// Forgets the message of a topic. Returns its number.
    pub(crate) fn forget(&mut self, name: &str) -> Option<Seq> {
        let Kept { number, payload_bytes } = self.kept.remove(name)?;
        self.bytes -= size(name, payload_bytes as usize);
        Some(number)
    }

    /// Removes the message of a topic.
    pub(crate) fn remove(&mut self, client: &Client, name: &str) {
        if let Some((number, queue)) = self.forget(name).zip(self.queue.as_ref()) {
            operations::remove(client.broker.services(), queue, &[(number, number)]);
        }
    }
}
