//! Live tails for operators: messages that pass an exchange or enter a queue, as they arrive. Nothing is bound, routed
//! or stored for a tail, and publishers never wait; excess messages are only counted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;

use crate::admin::AdminError;
use crate::admin::messages::browse::{self, ContentRow};
use crate::admin::messages::filter::MessageFilter;
use crate::monitoring::tail::Tail;
use crate::queue::handle::QueueHandle;
use crate::vhost::VirtualHost;

/// Bytes of a body that are shown by default, and at most.
pub const BODY_BYTES: usize = 1_000;
/// See [`BODY_BYTES`].
pub const BODY_BYTES_MAX: usize = 50_000;

/// Messages that are shown in a second by default, and at most.
pub const RATE: u32 = 100;
/// See [`RATE`].
pub const RATE_MAX: u32 = 1_000;

/// Which messages to show, and how much of them.
#[derive(Clone, Debug)]
pub struct Request {
    /// Only messages that match all of these.
    pub filters: Vec<MessageFilter>,
    /// Bytes of a body that are shown, [`BODY_BYTES_MAX`] at most.
    pub body_bytes: usize,
    /// Messages in a second, [`RATE_MAX`] at most.
    pub rate: u32,
}

/// Messages since the last poll.
#[derive(Clone, PartialEq, Debug)]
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
    filters: Vec<MessageFilter>,
    rate: u32,
    /// The start of the current second, and the number of messages shown in it.
    shown: (Instant, u32),
}

#[derive(Debug)]
enum Of {
    Exchange(Arc<VirtualHost>, String),
    Queue(Arc<QueueHandle>),
}

impl Tailing {
    /// Shows messages that pass an exchange with a key that matches `pattern`, in which `*` stands for a word and `#`
    /// for any number of words.
    ///
    /// # Errors
    /// There is no such exchange.
    pub fn of_exchange(
        vhost: &Arc<VirtualHost>,
        exchange: &str,
        pattern: &str,
        request: Request,
    ) -> Result<Self, AdminError> {
        let of = Of::Exchange(vhost.clone(), exchange.to_owned());
        let tailing = Self::new(of, request);
        let added: Result<(), BrokerError> = vhost.change(|inner| {
            let found = inner.topology.exchange(exchange).map(|found| found.name.clone());
            let found = found.ok_or_else(|| BrokerError::no_exchange(vhost.name(), exchange))?;
            inner.tails.add(found, pattern, tailing.tail.clone());
            // Publishers notice the change with their next read.
            inner.topology.forget_routes();
            Ok(())
        });
        added?;
        Ok(tailing)
    }

    /// Shows messages that enter a queue.
    pub fn of_queue(queue: &Arc<QueueHandle>, request: Request) -> Self {
        let tailing = Self::new(Of::Queue(queue.clone()), request);
        queue.lock().tails.add(tailing.tail.clone());
        tailing
    }

    fn new(of: Of, Request { filters, body_bytes, rate }: Request) -> Self {
        let tail = Arc::new(Tail::new(body_bytes.min(BODY_BYTES_MAX)));
        Self { of, tail, filters, rate: rate.min(RATE_MAX), shown: (Instant::now(), 0) }
    }

    /// Whether the exchange or queue has been deleted.
    pub fn is_over(&self) -> bool {
        match &self.of {
            Of::Exchange(vhost, exchange) => !vhost.has_exchange(exchange),
            Of::Queue(queue) => queue.lock().deleted,
        }
    }

    /// Returns the messages that passed since the last call. Up to about 1,000 messages between two calls are examined.
    pub fn take(&mut self) -> Passed {
        let caught = self.tail.take();
        let mut passed = Passed { messages: Vec::new(), dropped: caught.missed };
        if self.shown.0.elapsed() >= Duration::from_secs(1) {
            self.shown = (Instant::now(), 0);
        }
        for (record, size) in caught.chunk.records().zip(caught.sizes) {
            if !self.filters.iter().all(|filter| filter.matches(&record)) {
                continue;
            }
            if self.shown.1 >= self.rate {
                passed.dropped += 1;
                continue;
            }
            self.shown.1 += 1;
            let copied = browse::content(&record, usize::MAX);
            let truncated = copied.payload_bytes < size;
            passed.messages.push(ContentRow { payload_bytes: size, truncated, ..copied });
        }
        passed
    }
}

impl Drop for Tailing {
    fn drop(&mut self) {
        match &self.of {
            Of::Exchange(vhost, _) => vhost.change(|inner| {
                inner.tails.remove(&self.tail);
                inner.topology.forget_routes();
            }),
            Of::Queue(queue) => queue.lock().tails.remove(&self.tail),
        }
        self.tail.close();
    }
}
