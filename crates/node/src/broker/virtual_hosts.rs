//! Adds and deletes virtual hosts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_auth::users::AuthChange;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::policy::PolicyKind;
use posthouse_model::queue_kind::QueueKind;
use posthouse_storage::meta::{MetaOp, MetaTable};
use posthouse_vhosts::definitions::conditions;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::records::{self, LIMITS, VHOST_LIMITS};
use posthouse_vhosts::store::auth_op;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::metadata::VhostMetadata;
use posthouse_vhosts::vhost::policies::Policies;

use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::monitoring::publisher;

impl Broker {
    /// The virtual host of that name, or the error of `connection.open`.
    pub fn vhost(&self, name: &str) -> Result<Arc<VirtualHost>, BrokerError> {
        self.vhosts.get(name)
    }

    /// Creates a virtual host without registering it.
    pub(crate) fn new_vhost(&self, name: &Name, id: DeclarationId, metadata: VhostMetadata) -> VirtualHost {
        let vhost = VirtualHost::new(name.clone(), self.events.clone(), self.memory());
        publisher::add_exchange(self.events(), &vhost);
        vhost.change(|inner| {
            (inner.id, inner.metadata) = (id, metadata);
            if self.is_in_cluster() {
                inner.topology.store_all();
            }
        });
        vhost
    }

    /// Adds a virtual host; false when it already exists.
    pub fn add_vhost(&self, name: &Name, metadata: VhostMetadata) -> bool {
        let is_added = self.add_vhost_with(name, DeclarationId::draw(), metadata, &[]);
        if is_added {
            self.apply_vhost_rules(name);
        }
        is_added
    }

    /// Adds a virtual host, and stores changes of users in the same step. If the virtual host already exists, nothing
    /// is stored.
    pub(crate) fn add_vhost_with(
        &self,
        name: &Name,
        id: DeclarationId,
        metadata: VhostMetadata,
        users: &[AuthChange],
    ) -> bool {
        let mut vhosts = self.vhosts.by_name.write();
        if vhosts.contains_key(name) {
            return false;
        }
        let vhost = self.new_vhost(name, id, metadata);
        let put = id.stamp(records::put_vhost(name, &vhost.metadata()));
        // The first users are needed whichever node has added the virtual host.
        let if_first = users.is_empty().then(|| conditions::if_same(MetaTable::Vhosts, &[name], id.0));
        self.store().persist(if_first.into_iter().chain([put]).chain(users.iter().map(auth_op)).collect());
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
        let mut vhosts = self.vhosts.by_name.write();
        let Some(vhost) = vhosts.remove(name) else { return false };
        self.vhosts.deletions_begun.fetch_add(1, Ordering::SeqCst);
        self.connections.merge_traffic_of_deleted(|other| vhosts.contains_key(other));
        drop(vhosts);
        // From here on nothing can be declared in it, also by sessions that still have it.
        vhost.change(|inner| inner.deleted = true);
        self.connections.close(|info| info.vhost == name, &BrokerError::VhostDeleted(name.to_owned()));
        for queue in vhost.all_queues() {
            // An unconditional deletion cannot be refused.
            let _ = self.remove_queue(&vhost, &queue, DeleteIf::default());
        }
        // One change, so that none of it hits a later virtual host of this name.
        let mut ops = vec![conditions::if_same(MetaTable::Vhosts, &[name], vhost.look(|inner| inner.id.0))];
        ops.extend(vhost.clear_topology(self.store()));
        ops.extend(self.authorities.forget_vhost(name).iter().map(auth_op));
        ops.extend(vhost.look(|inner| policy_ops(name, &inner.policies)));
        let others = vhost.look(|inner| inner.parameters.keys().cloned().collect::<Vec<_>>());
        let forget = |(component, key): &(String, String)| records::delete_parameter(name, component, key);
        ops.extend(others.iter().map(forget));
        ops.push(records::delete_parameter(name, VHOST_LIMITS, LIMITS));
        ops.push(records::delete_schedule(name));
        ops.push(records::delete_vhost(name));
        self.store().persist(ops);
        self.vhosts.deletions_proposed.fetch_add(1, Ordering::SeqCst);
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
