//! Changes the exchanges and bindings of a virtual host, and stores the changes.

use std::sync::{Arc, Weak};

use posthouse_model::errors::BrokerError;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::name::Name;
use posthouse_queue::topology::{BindingRecord, DestinationName, TopologyChange};
use posthouse_storage::meta::{MetaOp, MetaTable};

use crate::definitions::declarations::DeclarationId;
use crate::definitions::{conditions, records};
use crate::store::Store;
use crate::vhost::recent_history::Kept;
use crate::vhost::{Inner, VirtualHost, deduplication};

impl VirtualHost {
    /// Deletes an exchange; a missing one is no error.
    pub fn delete_exchange(&self, store: &Store, name: &str, if_unused: bool) -> Result<(), BrokerError> {
        self.change(|inner| {
            let mut ops = self.topology_ops(store, &inner.topology.delete_exchange(name, if_unused)?);
            if !if_unused {
                let condition = conditions::if_unused(self.name(), name);
                ops.retain(|op| *op != condition);
            }
            store.persist(ops);
            Ok(())
        })
    }

    /// Binds a queue or an exchange. Returns the source's history for a new binding, oldest first, to be published
    /// there.
    pub fn bind(&self, store: &Store, binding: BindingRecord) -> Result<Vec<Kept>, BrokerError> {
        let source = binding.source.clone();
        let mut kept = Vec::new();
        self.change_topology(store, |inner| {
            inner.check_not_deleted(self.name())?;
            let epoch = inner.topology.epoch();
            let changes = inner.bind(binding)?;
            let routes_as = inner.topology.routes_as(&source);
            if inner.topology.epoch() != epoch && routes_as == Some(ExchangeKind::RecentHistory) {
                kept = self.history(&source);
            }
            Ok(changes)
        })?;
        Ok(kept)
    }

    /// Removes a binding; a missing one is no error.
    pub fn unbind(&self, store: &Store, binding: BindingRecord) -> Result<(), BrokerError> {
        self.change_topology(store, |inner| inner.topology.unbind(binding))
    }

    /// Returns a reference that lives until an exchange's history or window is dropped, and so tells it from a later
    /// one of that name. The caller holds the topology's lock, and has found the exchange.
    pub fn lifetime_of(&self, exchange: &Name) -> Weak<()> {
        Arc::downgrade(self.lifetimes.lock().entry(exchange.clone()).or_default())
    }

    /// The id of an exchange that the caller has found.
    pub fn exchange_id(&self, exchange: &Name) -> DeclarationId {
        self.exchange_ids.lock().get(exchange).copied().unwrap_or_default()
    }

    /// Gives an exchange that is restored or adopted its id. Other exchanges draw one when they are stored.
    pub fn set_exchange_id(&self, exchange: &Name, id: DeclarationId) {
        self.exchange_ids.lock().insert(exchange.clone(), id);
    }

    /// Returns how many messages an exchange has in its recent history, and how many values against duplicates.
    pub fn remembered_by(&self, exchange: &Name) -> (usize, usize) {
        let history = self.history(exchange).len();
        (history, self.windows().of(exchange).map_or(0, |window| window.len()))
    }

    /// Drops the histories and deduplication windows of all other exchanges.
    pub fn retain_exchange_states(&self, is_kept: impl Fn(&str) -> bool) {
        // First, so that whoever finds a later window also finds that the earlier one has ended.
        self.lifetimes.lock().retain(|exchange, _| is_kept(exchange.as_str()));
        self.histories().retain(&is_kept);
        let mut windows = self.windows();
        windows.retain(&is_kept);
        let waiting = windows.take_waiting();
        drop(windows);
        waiting.iter().for_each(|session| session.decided());
    }

    /// Changes the topology, and stores the changes.
    pub fn change_topology(
        &self,
        store: &Store,
        change: impl FnOnce(&mut Inner) -> Result<Vec<TopologyChange>, BrokerError>,
    ) -> Result<(), BrokerError> {
        self.change(|inner| {
            let changes = change(inner)?;
            let ops = self.topology_ops(store, &changes);
            // Queued under the lock, so that changes are stored in the order in which they were made.
            store.persist(ops);
            Ok(())
        })
    }

    /// Returns the records to store for changes that were just made. Exchanges are deleted only if they are unused.
    pub fn topology_ops(&self, store: &Store, changes: &[TopologyChange]) -> Vec<MetaOp> {
        let (mut meant, mut ops) = (Vec::new(), Vec::new());
        for (at, change) in changes.iter().enumerate() {
            let record = records::topology_change(self.name(), change);
            match change {
                TopologyChange::PutExchange(exchange) => {
                    let name = &exchange.name;
                    let id =
                        *self.exchange_ids.lock().entry(name.clone()).or_insert_with(DeclarationId::draw);
                    ops.push(id.stamp(record));
                    ops.extend(deduplication::keeps(exchange, self).then(|| self.keep_window(store, name)));
                }
                TopologyChange::DeleteExchange(name) => {
                    let id = self.exchange_ids.lock().remove(name).unwrap_or_default();
                    meant.push(conditions::if_same(MetaTable::Exchanges, &[self.name(), name], id.0));
                    let incoming =
                        changes[..at].iter().rev().take_while(|before| unbinds_incoming(before, name));
                    ops.insert(ops.len() - incoming.count(), conditions::if_unused(self.name(), name));
                    ops.extend([record, records::delete_window(self.name(), name)]);
                }
                TopologyChange::PutBinding(_) | TopologyChange::DeleteBinding(_) => ops.push(record),
            }
        }
        // Before the deletions of their bindings.
        ops.splice(..0, meant);
        ops
    }

    /// Removes all bindings and exchanges, and returns the records of that.
    pub fn clear_topology(&self, store: &Store) -> Vec<MetaOp> {
        self.change(|Inner { topology, .. }| {
            let mut changes = Vec::new();
            for binding in topology.bindings() {
                // Bindings between predeclared exchanges are stored, too.
                changes.extend(topology.unbind(binding).unwrap_or_default());
            }
            for exchange in topology.exchange_names().cloned().collect::<Vec<_>>() {
                // Predeclared ones refuse this, and are not stored anyway.
                changes.extend(topology.delete_exchange(&exchange, false).unwrap_or_default());
            }
            self.topology_ops(store, &changes)
        })
    }

    /// Has the windows logged whose exchanges were stored, but not adopted yet, when this node of a cluster stopped.
    pub fn keep_missing_windows(&self, store: &Store) {
        self.with_topology(|topology| {
            for exchange in &topology.exchanges() {
                let is_kept = self.windows().with_id(&exchange.name).is_some_and(|(_, id)| id.is_some());
                if !is_kept && deduplication::keeps(exchange, self) {
                    store.persist(vec![self.keep_window(store, &exchange.name)]);
                }
            }
        });
    }

    /// Has an exchange's window logged under a new id. Returns the record of that.
    fn keep_window(&self, store: &Store, exchange: &Name) -> MetaOp {
        let id = store.next_queue_id();
        self.windows().keep(exchange, id);
        self.exchange_id(exchange).stamp(records::put_window(self.name(), exchange, id))
    }
}

/// Whether a change removes a binding from another exchange to this one.
fn unbinds_incoming(change: &TopologyChange, exchange: &str) -> bool {
    let TopologyChange::DeleteBinding(BindingRecord { source, destination, .. }) = change else {
        return false;
    };
    source.as_str() != exchange
        && matches!(destination, DestinationName::Exchange(to) if to.as_str() == exchange)
}
