//! Live tails for operators: messages that pass an exchange or enter a queue, as they arrive. Nothing is bound, routed
//! or stored for a tail, and publishers never wait; excess messages are only counted.

pub(crate) mod relayed;

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::actions::messages::properties::check_short;
use posthouse_node::broker::Broker;
use posthouse_vhosts::monitoring::tail::Tail;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::of_cluster::OfCluster;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use crate::AdminError;
use crate::messages::browse::{self, ContentRow};
use relayed::Fetched;

/// Bytes of a body that are shown by default, and at most.
pub const BODY_BYTES: usize = 1_000;
/// See [`BODY_BYTES`].
pub const BODY_BYTES_MAX: usize = 50_000;

/// Messages that are shown in a second by default, and at most.
pub const RATE: u32 = 100;
/// See [`RATE`].
pub const RATE_MAX: u32 = 1_000;

/// Which messages to show, and how much of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Only messages that match all of these.
    pub filters: Vec<MessageFilter>,
    /// Bytes of a body that are shown, [`BODY_BYTES_MAX`] at most.
    pub body_bytes: usize,
    /// Messages in a second, [`RATE_MAX`] at most.
    pub rate: u32,
}

/// Messages since the last poll.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Passed {
    /// The matching messages, in order.
    pub messages: Vec<ContentRow>,
    /// How many more passed: too fast to be compared with the filters, or more matched than are shown in a second.
    pub dropped: u64,
}

/// A tail. It ends when it is dropped.
#[derive(Debug)]
pub struct Tailing {
    of: Of,
    tail: Arc<Tail>,
    /// Replaces `tail` for a queue that is or may be led by another node.
    fetched: OfCluster<Arc<Fetched>>,
    filters: Vec<MessageFilter>,
    rate: u32,
    /// The start of the current second, and the number of messages shown in it.
    shown: (Instant, u32),
}

#[derive(Debug)]
enum Of {
    Exchange(Arc<VirtualHost>, String),
    Queue(Arc<QueueHandle>),
    /// A queue that only another node knows.
    Unshared,
}

impl Tailing {
    /// Shows messages that pass an exchange with a key that matches `pattern`, in which `*` stands for a word and `#`
    /// for any number of words.
    ///
    /// # Errors
    /// There is no such exchange, or the pattern is longer than a binding key.
    pub fn of_exchange(
        vhost: &Arc<VirtualHost>,
        exchange: &str,
        pattern: &str,
        request: Request,
    ) -> Result<Self, AdminError> {
        check_short("routing key", pattern).map_err(AdminError::Invalid)?;
        let of = Of::Exchange(vhost.clone(), exchange.to_owned());
        let tailing = Self::new(of, request);
        vhost.add_tail(exchange, pattern, tailing.tail.clone())?;
        Ok(tailing)
    }

    /// Shows messages that enter a queue.
    ///
    /// # Errors
    /// The queue's leader does not answer.
    pub fn of_queue(
        broker: &Arc<Broker>,
        queue: &Arc<QueueHandle>,
        request: Request,
    ) -> Result<Self, AdminError> {
        let tailing = Self::new(Of::Queue(queue.clone()), request.clone());
        let names = (&*queue.definition.vhost, &*queue.definition.name);
        match broker.shards().is_some_and(|shards| shards.contains(queue)) {
            true => drop(tailing.fetched.set(relayed::start(broker, names, request)?)),
            false => queue.lock().tails.add(tailing.tail.clone()),
        }
        Ok(tailing)
    }

    /// Like [`Self::of_queue`], for a queue that only another node knows.
    ///
    /// # Errors
    /// That node does not answer.
    pub fn of_unshared(
        broker: &Arc<Broker>,
        vhost: &str,
        queue: &str,
        request: Request,
    ) -> Result<Self, AdminError> {
        let tailing = Self::new(Of::Unshared, request.clone());
        drop(tailing.fetched.set(relayed::start(broker, (vhost, queue), request)?));
        Ok(tailing)
    }

    fn new(of: Of, Request { filters, body_bytes, rate }: Request) -> Self {
        let tail = Arc::new(Tail::new(body_bytes.min(BODY_BYTES_MAX)));
        Self {
            of,
            tail,
            fetched: OfCluster::new(),
            filters,
            rate: rate.min(RATE_MAX),
            shown: (Instant::now(), 0),
        }
    }

    /// Whether the exchange or queue has been deleted.
    pub fn is_over(&self) -> bool {
        match &self.of {
            Of::Exchange(vhost, exchange) => !vhost.has_exchange(exchange),
            Of::Queue(queue) => queue.is_gone(),
            // The thread that fetches its messages has ended.
            Of::Unshared => self.fetched.get().is_none_or(|fetched| Arc::weak_count(fetched) == 0),
        }
    }

    /// Returns the messages that passed since the last call. Up to about 1,000 messages between two calls are examined.
    pub fn take(&mut self) -> Passed {
        self.take_with(Vec::new())
    }

    /// Like [`Self::take`], with the messages that passed the same exchange on other nodes.
    pub fn take_with(&mut self, others: Vec<Passed>) -> Passed {
        if self.shown.0.elapsed() >= Duration::from_secs(1) {
            self.shown = (Instant::now(), 0);
        }
        let most = (self.rate - self.shown.1) as usize;
        let mut passed = match self.fetched.get() {
            Some(fetched) => std::mem::take(&mut *fetched.lock()).limited_to(most),
            None => Passed::of(&self.tail, &self.filters, most),
        };
        for other in others {
            passed.messages.extend(other.messages);
            passed.dropped += other.dropped;
        }
        let passed = passed.limited_to(most);
        self.shown.1 += passed.messages.len() as u32;
        passed
    }
}

impl Passed {
    /// Empties a tail, and keeps the first messages that match, `most` at most.
    fn of(tail: &Tail, filters: &[MessageFilter], most: usize) -> Self {
        let caught = tail.take();
        let mut passed = Self { messages: Vec::new(), dropped: caught.missed };
        for (record, size) in caught.chunk.records().zip(caught.sizes) {
            if !filters.iter().all(|filter| filter.matches(&record)) {
                continue;
            }
            if passed.messages.len() >= most {
                passed.dropped += 1;
                continue;
            }
            let copied = browse::content(&record, usize::MAX);
            let truncated = copied.payload_bytes < size;
            passed.messages.push(ContentRow { payload_bytes: size, truncated, ..copied });
        }
        passed
    }

    /// Counts the messages after the first `most` as dropped.
    fn limited_to(mut self, most: usize) -> Self {
        self.dropped += self.messages.len().saturating_sub(most) as u64;
        self.messages.truncate(most);
        self
    }
}

impl Drop for Tailing {
    fn drop(&mut self) {
        match &self.of {
            Of::Exchange(vhost, _) => vhost.remove_tail(&self.tail),
            Of::Queue(queue) => queue.lock().tails.remove(&self.tail),
            Of::Unshared => {}
        }
        self.tail.close();
    }
}
