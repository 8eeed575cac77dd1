//! Live tails of a virtual host's exchanges. Which of them a message passes is found out when it is routed.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::text::long_keys;
use posthouse_model::text::temporary_topics::is_temporary;
use posthouse_queue::topology::trie::{MatchScratch, Trie};
use posthouse_queue::topology::{RouteResult, Routed, Topology};

use crate::monitoring::tail::{Tail, Tails};
use crate::vhost::VirtualHost;

#[derive(Debug, Default)]
pub(crate) struct ExchangeTails(Vec<ExchangeTail>);

/// A tail, and the messages that it is for.
#[derive(Debug)]
struct ExchangeTail {
    exchange: Name,
    /// The pattern of their routing keys.
    keys: Trie<()>,
    tail: Arc<Tail>,
}

impl VirtualHost {
    /// Adds a tail of an exchange's messages whose keys match `pattern`.
    ///
    /// # Errors
    /// There is no such exchange.
    pub fn add_tail(&self, exchange: &str, pattern: &str, tail: Arc<Tail>) -> Result<(), BrokerError> {
        self.change(|inner| {
            let found = inner.topology.exchange(exchange).map(|found| found.name.clone());
            let found = found.ok_or_else(|| BrokerError::no_exchange(self.name(), exchange))?;
            inner.tails.add(found, pattern, tail);
            // Publishers notice the change with their next read.
            inner.topology.forget_routes();
            Ok(())
        })
    }

    /// Removes a tail.
    pub fn remove_tail(&self, tail: &Arc<Tail>) {
        self.change(|inner| {
            inner.tails.remove(tail);
            inner.topology.forget_routes();
        });
    }
}

impl ExchangeTails {
    /// Adds a tail of messages whose keys match `pattern`. Routes that are remembered must be forgotten.
    pub(crate) fn add(&mut self, exchange: Name, pattern: &str, tail: Arc<Tail>) {
        let mut keys = Trie::default();
        keys.insert(pattern, ());
        self.0.push(ExchangeTail { exchange, keys, tail });
    }

    /// Removes a tail.
    pub(crate) fn remove(&mut self, tail: &Arc<Tail>) {
        self.0.retain(|other| !Arc::ptr_eq(&other.tail, tail));
    }

    /// Returns the tails that a routed message passed.
    pub(super) fn passed(&self, topology: &Topology, routed: Routed<'_>, result: &RouteResult) -> Tails {
        let mut passed = Tails::default();
        for ExchangeTail { exchange, keys, tail } in &self.0 {
            let (mut is_meant, mut scratch) = (false, MatchScratch::default());
            let whole = long_keys::of_message(routed.key, routed.header);
            let all = std::iter::once(whole).chain(routed.extra_keys.iter().copied());
            for key in all.filter(|key| !is_temporary(exchange, key)) {
                keys.matches(key, &mut scratch, |found| is_meant |= !found.is_empty());
            }
            if is_meant && topology.has_passed(exchange, result) {
                passed.add(tail.clone());
            }
        }
        passed
    }
}
