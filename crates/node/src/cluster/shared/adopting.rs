//! Brings one definition in the broker's memory in line with the committed state.

use std::sync::Arc;

use posthouse_auth::authorities::AuthError;
use posthouse_auth::users::{AuthChange, DecodeError, PermissionRecord, TopicPermissionRecord, User};
use posthouse_model::errors::BrokerError;
use posthouse_model::ids::QueueId;
use posthouse_model::limits::VhostLimits;
use posthouse_model::policy::{Policy, PolicyKind};
use posthouse_queue::topology::{DestinationName, TopologyChange};
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::records::{self, LIMITS, RecordError, VHOST_LIMITS};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::apply_policies;
use tracing::warn;

use super::adopting_queues::{known_queue, put_queue};
use super::moves;
use super::ops::Key;
use super::tables::names;
use crate::actions::close_for_deleted_user;
use crate::actions::vhosts::put_limits;
use crate::broker::Broker;
use crate::lifecycle::start::StartError;

/// Why a definition cannot be adopted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    User(#[from] DecodeError),
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error(transparent)]
    Refused(#[from] BrokerError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("{0}")]
    Invalid(String),
}

/// Sets a definition to `value`, or deletes it if there is none. A queue's name has had the ids `superseded` since it
/// was last adopted.
pub(super) fn adopt(broker: &Arc<Broker>, (table, key): &Key, value: Option<&[u8]>, superseded: &[QueueId]) {
    let adopted = match value {
        Some(value) => put(broker, (*table, key), value, superseded),
        None => delete(broker, *table, key),
    };
    moves::adopt(broker, *table, key);
    if let Err(problem) = adopted {
        let definition = String::from_utf8_lossy(key);
        warn!(table = table.name(), %definition, %problem, "cannot apply a definition from another node");
    }
}

/// Returns the key of a binding's source, if the broker lacks that exchange.
pub(super) fn missing_source(broker: &Broker, (table, key): &Key) -> Option<Key> {
    let [vhost, source, ..] = (*table == MetaTable::Bindings).then(|| names::<6>(key))??;
    let is_missing = !broker.vhost(&vhost).ok()?.has_exchange(&source);
    is_missing.then(|| (MetaTable::Exchanges, records::key(&[&vhost, &source])))
}

fn put(
    broker: &Arc<Broker>,
    (table, key): (MetaTable, &[u8]),
    value: &[u8],
    superseded: &[QueueId],
) -> Result<(), Problem> {
    let authorities = broker.authorities();
    match table {
        MetaTable::Vhosts => {
            let (name, metadata) = records::read_vhost(key, value)?;
            let id = DeclarationId::of(value);
            match broker.vhost(&name) {
                Ok(vhost) => vhost.change(|inner| {
                    if !broker.is_changing(&(table, key.to_vec())) {
                        (inner.id, inner.metadata) = (id, metadata);
                    }
                }),
                Err(_) => drop(broker.add_vhost_with(&name, id, metadata, &[])),
            }
        }
        MetaTable::Users => authorities.restore(AuthChange::PutUser(User::decode(value)?))?,
        MetaTable::Permissions => {
            authorities.restore(AuthChange::PutPermissions(PermissionRecord::decode(value)?))?;
        }
        MetaTable::TopicPermissions => {
            authorities.restore(AuthChange::PutTopicPermissions(TopicPermissionRecord::decode(value)?))?;
        }
        MetaTable::Exchanges => {
            let (vhost, change) = records::read_exchange(key, value)?;
            let put = || put_exchange(broker, &vhost, &change, DeclarationId::of(value));
            match broker.shared_definitions().and_then(|all| all.claims.winner(&(table, key.to_vec()), value))
            {
                Some(proposal) => proposal.create(put)?,
                None => put()?,
            }
        }
        MetaTable::Queues => put_queue(broker, key, value, superseded)?,
        MetaTable::Bindings => {
            let (vhost, change) = records::read_binding(key, value)?;
            if let (Ok(vhost), TopologyChange::PutBinding(binding)) = (broker.vhost(&vhost), change)
                && !broker.listens_by(binding.destination.name())
            {
                // The node where it was bound publishes the history of a recent history exchange.
                drop(vhost.bind(broker.store(), binding)?);
            }
        }
        MetaTable::Parameters => {
            let ([vhost, component, name], value) = records::read_parameter(key, value)?;
            posthouse_vhosts::vhost::user_numbers::note_parameter(authorities, (&component, &name), &value);
            put_parameter(broker.vhosts(), broker.services(), &vhost, (component, name), value)?;
        }
        MetaTable::GlobalParameters => {
            let (name, value) = records::read_global_parameter(key, value)?;
            broker.parameters().restore(name, value);
        }
        // Only membership, groups, placement, conversions and the use of sections and ids are shared from this table.
        MetaTable::System => broker.members_changed(),
        MetaTable::SharedLog => {}
    }
    Ok(())
}

fn put_exchange(
    broker: &Arc<Broker>,
    vhost: &str,
    change: &TopologyChange,
    id: DeclarationId,
) -> Result<(), Problem> {
    let (Ok(vhost), TopologyChange::PutExchange(exchange)) = (broker.vhost(vhost), change) else {
        return Ok(());
    };
    let (store, name) = (broker.store(), &exchange.name);
    let key = (MetaTable::Exchanges, records::key(&[vhost.name(), name]));
    let mut is_outdated = broker.is_outdated(&key);
    let begins_empty = vhost.change(|inner| {
        // This node has just deleted or declared the name, which is adopted again when that is decided.
        if broker.is_changing(&key) {
            return Ok(false);
        }
        is_outdated |= inner.topology.exchange(name).is_some() && vhost.exchange_id(name) != id;
        let mut bindings = Vec::new();
        if inner.topology.exchange(name).is_some_and(|known| known != exchange) {
            // The winner may have the same, and their own deletions are adopted separately.
            bindings = inner.topology.bindings_from(name);
            bindings.extend(inner.topology.bindings_to(&DestinationName::Exchange(name.clone())));
            inner.topology.delete_exchange(name, false)?;
            is_outdated = true;
        }
        if is_outdated {
            vhost.retain_exchange_states(|other| other != name.as_str());
            store.persist(vec![records::delete_window(vhost.name(), name)]);
        }
        let is_new = inner.topology.exchange(name).is_none();
        if is_new {
            // A declaration emits the event, but refuses reserved names.
            if inner.topology.declare_exchange(exchange.clone()).is_err() && !inner.topology.restore(change) {
                return Ok(false);
            }
            inner.apply_exchange_policy(name);
            // Another type of exchange may refuse some.
            bindings.into_iter().for_each(|binding| _ = inner.topology.bind(binding));
        }
        if is_new || is_outdated {
            vhost.set_exchange_id(name, id);
            store.persist(vhost.topology_ops(store, std::slice::from_ref(change)));
        }
        Ok::<bool, Problem>(is_new || is_outdated)
    })?;
    if begins_empty {
        broker.fetch_exchange(vhost.name(), name);
    }
    Ok(())
}

fn put_parameter(
    vhosts: &VirtualHosts,
    services: &Services,
    vhost: &str,
    (component, name): (String, String),
    value: serde_json::Value,
) -> Result<(), Problem> {
    let Ok(vhost) = vhosts.get(vhost) else { return Ok(()) };
    if component == VHOST_LIMITS && name == LIMITS {
        let limits = VhostLimits::from_value(&value).map_err(|error| Problem::Invalid(error.to_string()))?;
        put_limits(&vhost, limits);
    } else if let Some(kind) = policy_kind(&component) {
        let invalid = |error: posthouse_model::policy::InvalidPolicy| Problem::Invalid(error.to_string());
        let policy = Policy::from_value(&name, &value, kind).map_err(invalid)?;
        vhost.change(|inner| inner.policies.set(kind, policy)).map_err(invalid)?;
        apply_policies::apply(services, &vhost);
    } else {
        vhost.change_parameter((&component, &name), Some(&value), || {});
    }
    Ok(())
}

fn policy_kind(component: &str) -> Option<PolicyKind> {
    PolicyKind::ALL.into_iter().find(|kind| kind.component() == component)
}

fn delete(broker: &Broker, table: MetaTable, key: &[u8]) -> Result<(), Problem> {
    let authorities = broker.authorities();
    let unreadable = || Problem::Invalid("its key has an unknown form".to_owned());
    let two = || names::<2>(key).ok_or_else(unreadable);
    match table {
        MetaTable::Vhosts => {
            let [name] = names(key).ok_or_else(unreadable)?;
            broker.delete_vhost(&name);
        }
        MetaTable::Users => {
            let [name] = names(key).ok_or_else(unreadable)?;
            if authorities.delete_user(&name).is_ok() {
                close_for_deleted_user(broker.accounts(), broker.connections(), &name);
            }
        }
        MetaTable::Permissions => {
            let [user, vhost] = two()?;
            // A deleted user has no permissions.
            let _ = authorities.clear_permissions(&user, &vhost);
        }
        MetaTable::TopicPermissions => {
            let [user, vhost, exchange] = names(key).ok_or_else(unreadable)?;
            let _ = authorities.clear_topic_permissions(&user, &vhost, Some(&exchange));
        }
        MetaTable::Exchanges => {
            let [vhost, name] = two()?;
            if let Ok(vhost) = broker.vhost(&vhost) {
                vhost.delete_exchange(broker.store(), &name, false)?;
            }
        }
        MetaTable::Queues => {
            if let Some((vhost, queue)) =
                known_queue(broker, key).filter(|(_, queue)| broker.stores(&queue.definition))
            {
                // The queue may have been declared here again since.
                let is_deleted = || broker.is_deleted(&(table, key.to_vec()));
                broker.remove_queue_if(&vhost, &queue, |_, _| Ok(is_deleted()))?;
                if broker.listens_by(&queue.definition.name) && queue.lock().deleted {
                    broker.absences.get().inspect(|absences| absences.note_missed_messages(vhost));
                }
            }
        }
        MetaTable::Bindings => {
            let (vhost, change) = records::read_binding(key, br#"{"v":1}"#)?;
            if let (Ok(vhost), TopologyChange::PutBinding(binding)) = (broker.vhost(&vhost), change) {
                vhost.unbind(broker.store(), binding)?;
            }
        }
        MetaTable::Parameters => {
            let [vhost, component, name] = names(key).ok_or_else(unreadable)?;
            delete_parameter(broker.vhosts(), broker.services(), &vhost, (component, name));
        }
        MetaTable::GlobalParameters => {
            let [name] = names(key).ok_or_else(unreadable)?;
            broker.parameters().remove(broker.store(), broker.events(), &name);
        }
        MetaTable::System | MetaTable::SharedLog => {}
    }
    Ok(())
}

fn delete_parameter(
    vhosts: &VirtualHosts,
    services: &Services,
    vhost: &str,
    (component, name): (String, String),
) {
    let Ok(vhost) = vhosts.get(vhost) else { return };
    if component == VHOST_LIMITS && name == LIMITS {
        put_limits(&vhost, VhostLimits::default());
    } else if let Some(kind) = policy_kind(&component) {
        vhost.change(|inner| inner.policies.clear(kind, &name));
        apply_policies::apply(services, &vhost);
    } else {
        vhost.change_parameter((&component, &name), None, || {});
    }
}
