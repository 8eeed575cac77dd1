//! Adds, changes and deletes virtual hosts.

use posthouse_model::limits::VhostLimits;
use posthouse_model::name::Name;
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::definitions::conditions;
use posthouse_vhosts::definitions::records::{self, LIMITS, VHOST_LIMITS};
use posthouse_vhosts::monitoring::events::Events;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::metadata::{InvalidMetadata, VhostMetadata};
use posthouse_vhosts::vhost::{Inner, VirtualHost};
use serde_json::Value;

use super::{AdminError, Result, find_vhost};
use crate::broker::Broker;

/// Adds a virtual host without permissions, with the JSON form of its metadata.
pub fn add_vhost(broker: &Broker, name: &str, metadata: &Value) -> Result<()> {
    let checked = Name::new(name).ok().filter(|name| !name.is_empty());
    let checked = checked.ok_or(AdminError::InvalidVhostName(name.len()))?;
    let mut all = VhostMetadata::default();
    all.update(metadata)?;
    broker.check_vhost_limit(name)?;
    if !broker.add_vhost(&checked, all) {
        return Err(AdminError::VhostExists(name.to_owned()));
    }
    Ok(broker.store().meta().flush()?)
}

/// Deletes a virtual host with everything in it and closes its connections, unless it is protected from that.
pub fn delete_vhost(broker: &Broker, name: &str) -> Result<()> {
    if find_vhost(broker.vhosts(), name)?.metadata().protected_from_deletion {
        return Err(AdminError::ProtectedVhost(name.to_owned()));
    }
    if !broker.delete_vhost(name) {
        return Err(AdminError::NoSuchVhost(name.to_owned()));
    }
    Ok(broker.store().meta().flush()?)
}

/// Applies the JSON form of metadata; fields that it does not mention stay.
pub fn update_vhost_metadata(
    vhosts: &VirtualHosts,
    store: &Store,
    name: &str,
    metadata: &Value,
) -> Result<()> {
    put_metadata(store, &*find_vhost(vhosts, name)?, metadata)?;
    Ok(store.meta().flush()?)
}

/// Like [`update_vhost_metadata`], without waiting until the change is persisted.
pub fn put_metadata(
    store: &Store,
    vhost: &VirtualHost,
    metadata: &Value,
) -> std::result::Result<(), InvalidMetadata> {
    let mut all = vhost.metadata();
    all.update(metadata)?;
    vhost.change(|inner| {
        inner.metadata = all;
        store.persist(vec![
            conditions::if_same(MetaTable::Vhosts, &[vhost.name()], inner.id.0),
            inner.id.stamp(records::put_vhost(vhost.name(), &inner.metadata)),
        ]);
    });
    Ok(())
}

/// Replaces a virtual host's limits. They apply to new objects: nothing is closed or deleted.
pub fn set_vhost_limits(broker: &Broker, name: &str, limits: VhostLimits) -> Result<()> {
    put_vhost_limits(broker.store(), broker.events(), &*find_vhost(broker.vhosts(), name)?, limits);
    Ok(broker.store().meta().flush()?)
}

/// Like [`set_vhost_limits`], without waiting until the change is persisted.
pub fn put_vhost_limits(store: &Store, events: &Events, vhost: &VirtualHost, limits: VhostLimits) {
    events.emit("vhost.limits.set", |fields| {
        fields.text("name", LIMITS).text("vhost", vhost.name()).limits(&limits.to_value())
    });
    vhost.change(|inner| {
        set_limits(inner, limits);
        store.persist(vec![records::put_parameter(
            vhost.name(),
            VHOST_LIMITS,
            LIMITS,
            &inner.limits.to_value(),
        )]);
    });
}

/// Applies limits that another node has set.
pub(crate) fn put_limits(vhost: &VirtualHost, limits: VhostLimits) {
    vhost.change(|inner| set_limits(inner, limits));
}

fn set_limits(inner: &mut Inner, limits: VhostLimits) {
    inner.limits = limits;
    // Sessions read quotas when they look up routes.
    inner.topology.forget_routes();
}

/// Removes a virtual host's limits.
pub fn clear_vhost_limits(broker: &Broker, name: &str) -> Result<()> {
    let vhost = find_vhost(broker.vhosts(), name)?;
    vhost.change(|inner| {
        set_limits(inner, VhostLimits::default());
        broker.store().persist(vec![records::delete_parameter(vhost.name(), VHOST_LIMITS, LIMITS)]);
    });
    broker
        .events()
        .emit("vhost.limits.cleared", |fields| fields.text("name", LIMITS).text("vhost", vhost.name()));
    Ok(broker.store().meta().flush()?)
}
