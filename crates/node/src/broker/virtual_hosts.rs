//! Adds and deletes virtual hosts.

use std::sync::Arc;

use posthouse_auth::users::AuthChange;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::policy::PolicyKind;
use posthouse_model::queue_kind::QueueKind;
use posthouse_storage::meta::MetaOp;

use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::definitions::records::{self, LIMITS, VHOST_LIMITS};
use crate::monitoring::events::publisher;
use crate::store::auth_op;
use crate::vhost::VirtualHost;
use crate::vhost::metadata::VhostMetadata;
use crate::vhost::policies::Policies;

impl Broker {
    /// The virtual host of that name, or the error of `connection.open`.
    pub fn vhost(&self, name: &str) -> Result<Arc<VirtualHost>, BrokerError> {
        self.vhosts.get(name)
    }

    /// Creates a virtual host without registering it.
    pub(crate) fn new_vhost(&self, name: &Name, metadata: VhostMetadata) -> VirtualHost {
        let vhost = VirtualHost::new(name.clone(), self.events.clone());
        publisher::add_exchange(self.events(), &vhost);
        vhost.change(|inner| {
            inner.metadata = metadata;
            if self.is_in_cluster() {
                inner.topology.store_all();
            }
        });
        vhost
    }

    /// Adds a virtual host; false when it already exists.
    pub fn add_vhost(&self, name: &Name, metadata: VhostMetadata) -> bool {
        self.add_vhost_with(name, metadata, &[])
    }

    /// Adds a virtual host, and stores changes of users in the same step. If the virtual host already exists, nothing
    /// is stored.
    pub(crate) fn add_vhost_with(&self, name: &Name, metadata: VhostMetadata, users: &[AuthChange]) -> bool {
        let mut vhosts = self.vhosts.by_name.write();
        if vhosts.contains_key(name) {
            return false;
        }
        let vhost = self.new_vhost(name, metadata);
        let put = records::put_vhost(name, &vhost.metadata());
        self.store().persist(std::iter::once(put).chain(users.iter().map(auth_op)).collect());
        let metadata = vhost.metadata();
        self.open_ways_of_replies(&vhost);
        vhosts.insert(name.clone(), Arc::new(vhost));
        self.events.emit("vhost.created", |fields| {
            let kind = metadata.default_queue_type.map_or("undefined", QueueKind::name);
            fields
                .text("name", name)
                .text("description", &metadata.description)
                .texts("tags", &metadata.tags)
                .text("default_queue_type", kind)
                .flag("tracing", false)
        });
        true
    }

    /// Deletes a virtual host with everything in it and closes its connections; false when there is none.
    pub fn delete_vhost(&self, name: &str) -> bool {
        let removed = self.vhosts.by_name.write().remove(name);
        let Some(vhost) = removed else { return false };
        // From here on nothing can be declared in it, also by sessions that still have it.
        vhost.change(|inner| inner.deleted = true);
        self.connections.close(|info| info.vhost == name, &BrokerError::VhostDeleted(name.to_owned()));
        for queue in vhost.all_queues() {
            // An unconditional deletion cannot be refused.
            let _ = self.remove_queue(&vhost, &queue, DeleteIf::default());
        }
        let (exchanges, bindings) = vhost.with_topology(|topology| {
            let names: Vec<Name> = topology.exchanges().iter().map(|e| e.name.clone()).collect();
            (names, topology.bindings())
        });
        for binding in bindings {
            // Bindings between predeclared exchanges are stored, too.
            let _ = vhost.unbind(self.store(), binding);
        }
        for exchange in exchanges {
            // Predeclared ones refuse this, and are not stored anyway.
            let _ = vhost.delete_exchange(self.store(), &exchange, false);
        }
        let changes = self.authorities.forget_vhost(name);
        self.store().persist_auth(&changes);
        let mut ops = vhost.look(|inner| policy_ops(name, &inner.policies));
        let others = vhost.look(|inner| inner.parameters.keys().cloned().collect::<Vec<_>>());
        let forget = |(component, key): &(String, String)| records::delete_parameter(name, component, key);
        ops.extend(others.iter().map(forget));
        ops.push(records::delete_parameter(name, VHOST_LIMITS, LIMITS));
        ops.push(records::delete_schedule(name));
        ops.push(records::delete_vhost(name));
        self.store().persist(ops);
        self.events.emit("vhost.deleted", |fields| fields.text("name", name));
        true
    }
}

/// The records that delete all policies of a virtual host from the metadata store.
fn policy_ops(vhost: &str, policies: &Policies) -> Vec<MetaOp> {
    let of_kind = |kind: PolicyKind| {
        let list = policies.list(kind);
        list.map(move |policy| records::delete_parameter(vhost, kind.component(), &policy.name))
    };
    PolicyKind::ALL.into_iter().flat_map(of_kind).collect()
}
