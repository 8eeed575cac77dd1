//! Retained messages: the last message with the retain flag of each topic, for clients that subscribe later.
//!
//! They are stored in a durable queue per virtual host, which pages, limits and replicates them like any queue. This
//! module indexes the number of each topic's message. A new subscriber gets copies in its session's queue, in batches:
//! the next batch when that queue is nearly empty, so a slow client costs no more than one batch.

mod feeding;
mod replicated;
mod tree;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::{self, FLAG_EXPIRES};
use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_model::text::topic_keys;
use posthouse_mqtt::reason::Reason;
use posthouse_mqtt::topic;
use posthouse_node::admin::messages::browse::walk;
use posthouse_node::broker::Broker;
use posthouse_node::clock::now_ms;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::queue::handle::QueueHandle;
use posthouse_node::queue::mqtt_names::RETAINED as QUEUE;
use posthouse_node::queue::operations;
use posthouse_node::session::client::Client;
use posthouse_node::vhost::VirtualHost;
use posthouse_queue::queue::browse::Which;
use tracing::warn;

use crate::mqtt::failure::Failure;
use crate::mqtt::own_queue::{self, TRIES_MAX};

/// Topics per batch: few enough for sessions whose queues are limited to some hundred messages.
const PORTION_TOPICS: usize = 500;

/// Record bytes per batch, unless a single message is larger.
const PORTION_BYTES: usize = 1 << 20;

/// Maximum topics compared with a filter per batch.
const COMPARED_MAX: usize = 100_000;

/// The largest gap between two wanted messages that are still read in one pass.
const GAP_MAX: Seq = 1_000;

/// Retained messages by virtual host.
#[derive(Debug)]
pub(in crate::mqtt) struct Retained {
    vhosts: Mutex<HashMap<Name, Arc<Mutex<Topics>>>>,
    pub(in crate::mqtt) limits: Limits,
}

/// Limits of the retained messages of a virtual host.
#[derive(Clone, Copy, Debug)]
pub(in crate::mqtt) struct Limits {
    /// Topics with a retained message.
    pub(in crate::mqtt) topics: usize,
    /// Bytes of their payloads.
    pub(in crate::mqtt) bytes: u64,
}

/// The topics with a retained message in one virtual host.
#[derive(Debug, Default)]
pub(in crate::mqtt) struct Topics {
    pub(in crate::mqtt) queue: Option<Arc<QueueHandle>>,
    pub(in crate::mqtt) kept: BTreeMap<Box<str>, Kept>,
    /// Bytes of all payloads.
    bytes: u64,
    /// The next message to index from the replicated queue; none before the first.
    pub(in crate::mqtt) next: Option<Seq>,
}

/// The message of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::mqtt) struct Kept {
    pub(in crate::mqtt) number: Seq,
    pub(in crate::mqtt) payload_bytes: u32,
}

impl Retained {
    /// Finds the messages that were retained before the start.
    pub(in crate::mqtt) fn load(broker: &Arc<Broker>, limits: Limits) -> Self {
        let retained = Self { vhosts: Mutex::default(), limits };
        // In a cluster, the replicated queue is used instead.
        for vhost in broker.vhosts().into_iter().filter(|_| !broker.is_in_cluster()) {
            if let Some(queue) = vhost.find_queue(QUEUE) {
                let topics = Topics::load(broker, queue);
                retained.vhosts.lock().insert(vhost.name().clone(), Arc::new(Mutex::new(topics)));
            }
        }
        retained
    }

    /// How many messages there are in all virtual hosts.
    pub(in crate::mqtt) fn count(&self) -> u64 {
        let all: Vec<_> = self.vhosts.lock().values().cloned().collect();
        all.iter().map(|topics| Self::lock(topics).kept.len() as u64).sum()
    }

    /// The topics of a virtual host.
    pub(in crate::mqtt) fn of(&self, vhost: &Name) -> Arc<Mutex<Topics>> {
        self.vhosts.lock().entry(vhost.clone()).or_default().clone()
    }

    /// Locks the topics of a virtual host. The caller must hold no lock of a queue or a log.
    pub(in crate::mqtt) fn lock(topics: &Mutex<Topics>) -> MutexGuard<'_, Topics> {
        let mut topics = topics.lock();
        if topics.queue.as_ref().is_some_and(|queue| queue.lock().deleted) {
            *topics = Topics::default();
        }
        topics
    }
}

impl Topics {
    pub(in crate::mqtt) fn load(broker: &Broker, queue: Arc<QueueHandle>) -> Self {
        let (mut kept, mut replaced) = (BTreeMap::new(), Vec::new());
        let read = own_queue::read_all(broker, &queue, &mut |number, record| {
            let (_, key) = record.exchange_and_key();
            let name = topic_keys::translate(&String::from_utf8_lossy(key));
            // A crash came between a message and the removal of its predecessor.
            let message = Kept { number, payload_bytes: record.body().len() as u32 };
            let former = kept.insert(name.into(), message).filter(|former| former.number != number);
            replaced.extend(former.map(|former| (former.number, former.number)));
        });
        if let Err(problem) = read {
            warn!(vhost = %queue.definition.vhost, %problem, "cannot read some retained messages");
        }
        operations::remove(broker.services(), &queue, &replaced);
        let bytes = kept.values().map(|kept| u64::from(kept.payload_bytes)).sum();
        Self { queue: Some(queue), kept, bytes, next: None }
    }

    /// Returns the queue, declaring it if needed. If an operator deleted it, its messages are lost.
    pub(in crate::mqtt) fn queue(&mut self, client: &Client) -> Result<Arc<QueueHandle>, BrokerError> {
        if let Some(queue) = &self.queue
            && !queue.lock().deleted
        {
            return Ok(queue.clone());
        }
        (self.bytes, self.next) = (0, None);
        self.kept.clear();
        Ok(self.queue.insert(own_queue::open(client, QUEUE)?).clone())
    }

    /// The number that the next message will have. In a cluster only the queue's leader knows it.
    pub(in crate::mqtt) fn next_number(&self, broker: &Broker) -> Seq {
        if broker.is_in_cluster() {
            return Seq::MAX;
        }
        let last = self.queue.as_ref().and_then(|queue| own_queue::last_number(queue));
        last.map_or(0, |last| last + 1)
    }

    /// Refuses a message that would exceed the topic or byte limit.
    pub(in crate::mqtt) fn check_capacity(
        &self,
        name: &str,
        payload_bytes: usize,
        limits: Limits,
    ) -> Result<(), Failure> {
        let former = self.kept.get(name);
        let text = if self.kept.len() >= limits.topics && former.is_none() {
            format!("expected at most {} topics with a retained message", limits.topics)
        } else {
            let others = self.bytes - former.map_or(0, |former| former.payload_bytes.into());
            if others + payload_bytes as u64 <= limits.bytes {
                return Ok(());
            }
            format!("expected at most {} bytes of retained messages", limits.bytes)
        };
        Err(Failure::new(Reason::QUOTA_EXCEEDED, text))
    }

    /// Records the queue's last message as the retained message of a topic.
    pub(in crate::mqtt) fn insert(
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
    pub(in crate::mqtt) fn note(&mut self, name: &str, message: Kept) -> Option<Seq> {
        self.bytes += u64::from(message.payload_bytes);
        let former = self.kept.insert(name.into(), message)?;
        self.bytes -= u64::from(former.payload_bytes);
        Some(former.number).filter(|number| *number != message.number)
    }

    /// Forgets the message of a topic. Returns its number.
    pub(in crate::mqtt) fn forget(&mut self, name: &str) -> Option<Seq> {
        let Kept { number, payload_bytes } = self.kept.remove(name)?;
        self.bytes -= u64::from(payload_bytes);
        Some(number)
    }

    /// Removes the message of a topic.
    pub(in crate::mqtt) fn remove(&mut self, client: &Client, name: &str) {
        if let Some((number, queue)) = self.forget(name).zip(self.queue.as_ref()) {
            operations::remove(client.broker.services(), queue, &[(number, number)]);
        }
    }

    /// Returns the sorted message numbers of the next batch of topics that match a subscription.
    fn next_portion(&self, wanted: &mut Wanted) -> Vec<Seq> {
        if !wanted.filter.contains(['+', '#']) {
            wanted.is_over = true;
            let number = self.kept.get(&wanted.filter).map(|kept| kept.number);
            return number.filter(|number| *number < wanted.until).into_iter().collect();
        }
        let literal = wanted.filter.split(['+', '#']).next().unwrap_or_default();
        // `a/#` matches `a`, too.
        let begin = literal.strip_suffix('/').unwrap_or(literal);
        let from = match &wanted.after {
            Some(after) => Bound::Excluded(&**after),
            None => Bound::Included(begin),
        };
        let (mut numbers, mut compared) = (Vec::new(), 0);
        let mut last = None;
        for (name, kept) in self.kept.range::<str, _>((from, Bound::Unbounded)) {
            if !name.starts_with(begin) {
                last = None;
                break;
            }
            last = Some(name);
            compared += 1;
            if kept.number < wanted.until && topic::matches(&wanted.filter, name) {
                numbers.push(kept.number);
            }
            if numbers.len() >= PORTION_TOPICS || compared >= COMPARED_MAX {
                break;
            }
        }
        let is_over = last.is_none() || numbers.len() < PORTION_TOPICS && compared < COMPARED_MAX;
        wanted.after = last.cloned();
        wanted.is_over = is_over;
        numbers.sort_unstable();
        numbers
    }
}

/// Retained messages that a new subscription is still to get.
#[derive(Debug)]
pub(in crate::mqtt) struct Wanted {
    pub(in crate::mqtt) filter: Box<str>,
    /// The session's queue that gets them.
    pub(in crate::mqtt) queue: Arc<QueueHandle>,
    /// Messages from this number on arrive through the subscription itself.
    pub(in crate::mqtt) until: Seq,
    /// The last topic that was looked at.
    pub(in crate::mqtt) after: Option<Box<str>>,
    pub(in crate::mqtt) is_over: bool,
}

/// Pending retained messages of a session's new subscriptions.
#[derive(Debug)]
pub(in crate::mqtt) struct RetainedBacklog {
    wanted: Mutex<VecDeque<Wanted>>,
    /// Messages copied, plus the session's deliveries before copying began.
    pub(in crate::mqtt) copied: AtomicU64,
    /// Whether a portion is being copied.
    pub(in crate::mqtt) is_busy: AtomicBool,
}

impl RetainedBacklog {
    /// Creates the state for a session with `delivered` deliveries so far.
    pub(in crate::mqtt) fn after(delivered: u64) -> Self {
        Self { wanted: Mutex::default(), copied: AtomicU64::new(delivered), is_busy: AtomicBool::new(false) }
    }

    pub(in crate::mqtt) fn lock(&self) -> MutexGuard<'_, VecDeque<Wanted>> {
        self.wanted.lock()
    }

    /// Copies one portion, or all that is left. Reads from disk.
    pub(in crate::mqtt) fn copy(
        &self,
        broker: &Arc<Broker>,
        vhost: &Arc<VirtualHost>,
        topics: &Mutex<Topics>,
        is_last: bool,
    ) {
        let client = Client::operator(broker.clone(), vhost.clone());
        if broker.is_in_cluster() {
            Retained::catch_up(broker, vhost, topics);
        }
        loop {
            let Some(mut wanted) = self.lock().pop_front() else { return };
            self.copied.fetch_add(wanted.copy_portion(&client, topics), Ordering::AcqRel);
            if !wanted.is_over && !wanted.queue.lock().deleted {
                self.lock().push_front(wanted);
            }
            if !is_last {
                return;
            }
        }
    }
}

impl Wanted {
    /// Returns how many messages it has copied.
    fn copy_portion(&mut self, client: &Client, topics: &Mutex<Topics>) -> u64 {
        let (numbers, source) = {
            let topics = Retained::lock(topics);
            (topics.next_portion(self), topics.queue.clone())
        };
        let Some(source) = source.filter(|_| !numbers.is_empty()) else { return 0 };
        let mut copied = 0;
        let mut publishing = Publishing::new(client);
        let mut rest = &numbers[..];
        while !rest.is_empty() {
            let (chunk, read) = match read_some(&client.broker, &source, rest) {
                Ok(read) => read,
                Err(problem) => {
                    warn!(vhost = %client.vhost.name(), %problem, "cannot read a retained message");
                    (None, 1)
                }
            };
            rest = &rest[read..];
            // Skip messages replaced meanwhile: the subscription has delivered the new one.
            let topics = Retained::lock(topics);
            for record in chunk.iter().flat_map(|chunk| chunk.records()) {
                let (exchange, key) = record.exchange_and_key();
                let [exchange, key] = [exchange, key].map(|name| str::from_utf8(name).unwrap_or_default());
                let kept = topics.kept.get(&*topic_keys::translate(key));
                let is_current = kept.is_some_and(|kept| numbers.binary_search(&kept.number).is_ok());
                if let Ok(header) = HeaderView::parse(record.header())
                    && is_current
                {
                    // A message with an expiry keeps its original arrival time.
                    let expires = record.flags() & FLAG_EXPIRES != 0;
                    publishing.begin_batch(client, if expires { record.received_ms() } else { now_ms() });
                    let message = Message { header, body: record.body() };
                    let named = Destination { exchange, routing_key: key, mandatory: false };
                    // Refused only when the queue is deleted.
                    let _ = publishing.publish_into(client, &self.queue, named, message);
                    copied += 1;
                }
            }
            publishing.flush();
        }
        copied
    }
}

/// Copies a prefix of these messages. Also returns how many of the numbers it covers.
fn read_some(
    broker: &Broker,
    queue: &QueueHandle,
    numbers: &[Seq],
) -> Result<(Option<Arc<Chunk>>, usize), posthouse_storage::StorageError> {
    let (mut builder, mut done) = (ChunkBuilder::default(), 0);
    let mut tries = 0;
    while let Some(&first) = numbers.get(done) {
        if builder.bytes().len() >= PORTION_BYTES {
            break;
        }
        let walked = walk(broker, queue, Which::Ready, first, &mut |number, _, record| {
            while numbers.get(done).is_some_and(|&wanted| wanted < number) {
                // It has expired.
                done += 1;
            }
            if numbers.get(done) == Some(&number) {
                let stamp = record::stamp(record.received_ms(), record.publisher());
                builder.push(record.flags(), stamp, record.route(), record.header(), record.body());
                done += 1;
            }
            let is_near = numbers.get(done).is_some_and(|&wanted| wanted - number <= GAP_MAX);
            is_near && builder.bytes().len() < PORTION_BYTES
        });
        match walked {
            // Nothing is left from there on.
            Ok(None) if numbers.get(done) == Some(&first) => done += 1,
            Ok(_) => tries = 0,
            Err(problem) if posthouse_storage::segment::is_gone(&problem) && tries < TRIES_MAX => tries += 1,
            Err(problem) => return Err(problem),
        }
    }
    let chunk = (!builder.is_empty()).then(|| Arc::new(builder.finish()));
    Ok((chunk, done.max(1)))
}
