//! Declaring and deleting exchanges and bindings.

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::exchange::arguments::EXCHANGE_ARGUMENTS;
use posthouse_queue::topology::super_streams::SUPER_STREAM;
use posthouse_queue::topology::{BindingRecord, ExchangeRecord, TopologyChange};
use posthouse_storage::meta::MetaOp;

use crate::broker::Broker;
use crate::definitions::records;
use crate::vhost::deduplication;
use crate::vhost::recent_history::Kept;
use crate::vhost::{Inner, VirtualHost};

impl Broker {
    /// Declares an exchange, or checks that the existing one is equivalent.
    pub fn declare_exchange(&self, vhost: &VirtualHost, exchange: ExchangeRecord) -> Result<(), BrokerError> {
        self.change_topology(vhost, |inner| {
            inner.check_not_deleted(vhost.name())?;
            let ExchangeRecord { name, arguments, .. } = exchange.clone();
            let changes = inner.topology.declare_exchange(exchange)?;
            let resource = Resource::exchange(vhost.name(), &name);
            let known = EXCHANGE_ARGUMENTS.into_iter().chain([SUPER_STREAM]);
            let has_effect = |name: &str| known.clone().any(|known| known == name);
            self.unknown_arguments.warn(resource, &arguments, has_effect, known.clone());
            inner.apply_exchange_policy(&name);
            Ok(changes)
        })
    }

    /// Deletes an exchange; a missing one is no error.
    pub fn delete_exchange(
        &self,
        vhost: &VirtualHost,
        name: &str,
        if_unused: bool,
    ) -> Result<(), BrokerError> {
        self.change_topology(vhost, |inner| inner.topology.delete_exchange(name, if_unused))
    }

    /// Binds a queue or an exchange. Returns the source's history for a new binding, oldest first, to be published
    /// there.
    pub fn bind(&self, vhost: &VirtualHost, binding: BindingRecord) -> Result<Vec<Kept>, BrokerError> {
        let source = binding.source.clone();
        let mut kept = Vec::new();
        self.change_topology(vhost, |inner| {
            inner.check_not_deleted(vhost.name())?;
            let epoch = inner.topology.epoch();
            let changes = inner.topology.bind(binding)?;
            let routes_as = inner.topology.routes_as(&source);
            if inner.topology.epoch() != epoch && routes_as == Some(ExchangeKind::RecentHistory) {
                kept = vhost.history(&source);
            }
            Ok(changes)
        })?;
        Ok(kept)
    }

    /// Removes a binding; a missing one is no error.
    pub fn unbind(&self, vhost: &VirtualHost, binding: BindingRecord) -> Result<(), BrokerError> {
        self.change_topology(vhost, |inner| inner.topology.unbind(binding))
    }

    fn change_topology(
        &self,
        vhost: &VirtualHost,
        change: impl FnOnce(&mut Inner) -> Result<Vec<TopologyChange>, BrokerError>,
    ) -> Result<(), BrokerError> {
        vhost.change(|inner| {
            let changes = change(inner)?;
            let ops = self.topology_ops(vhost, &changes);
            // Queued under the lock, so that changes are stored in the order in which they were made.
            self.persist(ops);
            Ok(())
        })
    }

    /// Returns the records to store for changes that were just made.
    pub(crate) fn topology_ops(&self, vhost: &VirtualHost, changes: &[TopologyChange]) -> Vec<MetaOp> {
        let mut ops = Vec::new();
        for change in changes {
            ops.push(records::topology_change(vhost.name(), change));
            match change {
                TopologyChange::PutExchange(exchange) if deduplication::keeps(exchange, vhost) => {
                    let id = self.next_queue_id();
                    ops.push(records::put_window(vhost.name(), &exchange.name, id));
                    vhost.windows().keep(&exchange.name, id);
                }
                TopologyChange::DeleteExchange(name) => ops.push(records::delete_window(vhost.name(), name)),
                _ => {}
            }
        }
        ops
    }
}
