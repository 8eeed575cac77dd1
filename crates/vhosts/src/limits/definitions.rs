//! Admits clients' new queues, exchanges and bindings. The callers hold no lock.
//!
//! Exclusive queues and their bindings always pass: they end with their connections, and consumers need them.

use posthouse_model::errors::BrokerError;
use posthouse_queue::topology::amount::{QUEUE_BYTES, ROUTE_BYTES};
use posthouse_queue::topology::{BindingRecord, DestinationName};

use crate::limits::Kind;
use crate::queue::role::QueueRole;
use crate::vhost::VirtualHost;

impl VirtualHost {
    /// Checks that those of the queues fit that do not exist yet. The queues are not exclusive.
    ///
    /// # Errors
    /// The virtual host has no room for them.
    pub fn admit_queues(&self, names: &[&str]) -> Result<(), BrokerError> {
        // An MQTT session that exists may need its markers at any time.
        let is_exempt = |role: QueueRole| role.is_coordinator() || role.has_marks();
        let new =
            names.iter().filter(|name| self.find_queue(name).is_none() && !is_exempt(QueueRole::of(name)));
        self.admit_definitions(new.count() * QUEUE_BYTES)
    }

    /// Checks that an exchange exists or fits.
    ///
    /// # Errors
    /// The virtual host has no room for the exchange.
    pub fn admit_exchange(&self, name: &str) -> Result<(), BrokerError> {
        self.admit_definitions(if self.has_exchange(name) { 0 } else { ROUTE_BYTES })
    }

    /// Checks that a binding exists or fits.
    ///
    /// # Errors
    /// The virtual host has no room for the binding.
    pub fn admit_binding(&self, binding: &BindingRecord) -> Result<(), BrokerError> {
        let is_exclusive = matches!(&binding.destination, DestinationName::Queue(name)
            if self.find_queue(name).is_some_and(|queue| queue.definition.owner.is_some()));
        let passes = is_exclusive || self.with_topology(|topology| topology.has_binding(binding));
        self.admit_definitions(if passes { 0 } else { ROUTE_BYTES })
    }

    fn admit_definitions(&self, bytes: usize) -> Result<(), BrokerError> {
        if bytes == 0 { Ok(()) } else { self.ledger().admit(Kind::Definitions, bytes) }
    }
}
