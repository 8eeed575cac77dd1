//! Deleting or unbinding what does not exist succeeds. A node of a cluster may only have missed its declaration, so
//! such a method waits until the node has caught up with the others. It then runs like any other, with all its checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_amqp::method::Method;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::strip_cr_lf;

use super::exchange::exchange_binding;
use crate::session::{Deferred, Failure, Session, decode};

/// After this time the client may have given up, and declared the name through another node: it is kept.
const PATIENCE: Duration = Duration::from_secs(10);

/// A method that waits for the definitions of other nodes.
#[derive(Debug)]
pub(crate) struct DeferredRemoval {
    pub(crate) channel: u16,
    /// The payload of its frame.
    method: Box<[u8]>,
    has_caught_up: Arc<AtomicBool>,
    since: Instant,
}

impl Session {
    /// Whether a method removes something that this node does not know, and other nodes may.
    pub(crate) fn removes_unknown(&mut self, number: u16, method: &Method<'_>) -> bool {
        if !self.client.broker.shares_definitions() {
            return false;
        }
        let binding = match method {
            Method::QueueDelete { queue, .. } => {
                let name = self.queue_name(number, queue);
                return name.is_ok_and(|name| self.client.vhost.find_queue(&name).is_none());
            }
            Method::ExchangeDelete { exchange, .. } => {
                let name = strip_cr_lf(exchange);
                return self.client.vhost.with_topology(|topology| topology.exchange(&name).is_none());
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments } => {
                self.queue_binding(number, queue, exchange, routing_key, arguments).ok()
            }
            Method::ExchangeUnbind { destination, source, routing_key, arguments, .. } => {
                Some(exchange_binding(source, destination, routing_key, arguments))
            }
            _ => None,
        };
        binding.is_some_and(|binding| {
            self.client.vhost.with_topology(|topology| !topology.has_binding(&binding))
        })
    }

    /// Holds back an encoded method until this node has the definitions that others have now.
    pub(crate) fn defer_removal(&mut self, channel: u16, method: &[u8]) {
        let has_caught_up = Arc::<AtomicBool>::default();
        let (done, waker) = (Arc::clone(&has_caught_up), Arc::clone(self.client.waker()));
        self.deferred = Some(Deferred::Removal(DeferredRemoval {
            channel,
            method: method.into(),
            has_caught_up,
            since: Instant::now(),
        }));
        self.client.broker.catch_up_then(Box::new(move || {
            done.store(true, Ordering::Release);
            waker.resume();
        }));
    }

    /// Runs a method that was held back, or lets it wait on.
    pub(crate) fn retry_removal(&mut self, removal: DeferredRemoval) -> Result<(), Failure> {
        if !removal.has_caught_up.load(Ordering::Acquire) {
            self.deferred = Some(Deferred::Removal(removal));
            return Ok(());
        }
        let method = decode(&removal.method)?;
        if removal.since.elapsed() > PATIENCE && !self.removes_unknown(removal.channel, &method) {
            self.forced = true;
            let why = "the node was cut off from its cluster: repeat the deletion".to_owned();
            return Err(Failure::general(BrokerError::ClosedByOperator(why).into()));
        }
        self.run_method(removal.channel, &method)
    }
}
