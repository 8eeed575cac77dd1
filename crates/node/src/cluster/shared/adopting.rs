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
use tracing::warn;

use super::ops::Key;
use super::tables::names;
use crate::admin::{close_for_deleted_user, put_limits};
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::cluster::converting::Former;
use crate::cluster::nodes::NodeNumber;
use crate::cluster::replicated::groups::Groups;
use crate::definitions::records::{self, LIMITS, RecordError, VHOST_LIMITS};
use crate::lifecycle::start::{StartError, restore_empty};
use crate::queue::handle::{QueueDefinition, QueueHandle};
use crate::queue::services::Services;
use crate::queue::setup::QueueSetup;
use crate::store::Store;
use crate::vhost::all::VirtualHosts;
use crate::vhost::{VirtualHost, apply_policies};

/// Why a definition cannot be adopted.
#[derive(Debug, thiserror::Error)]
enum Problem {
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

/// Sets a definition to `value`, or deletes it if there is none.
pub(super) fn adopt(broker: &Arc<Broker>, (table, key): &Key, value: Option<&[u8]>) {
    let adopted = match value {
        Some(value) => put(broker, *table, key, value),
        None => delete(broker, *table, key),
    };
    if let Err(problem) = adopted {
        let definition = String::from_utf8_lossy(key);
        warn!(table = table.name(), %definition, %problem, "cannot apply a definition from another node");
    }
}

fn put(broker: &Arc<Broker>, table: MetaTable, key: &[u8], value: &[u8]) -> Result<(), Problem> {
    let authorities = broker.authorities();
    match table {
        MetaTable::Vhosts => {
            let (name, metadata) = records::read_vhost(key, value)?;
            match broker.vhost(&name) {
                Ok(vhost) => vhost.change(|inner| inner.metadata = metadata),
                Err(_) => drop(broker.add_vhost(&name, metadata)),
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
            put_exchange(broker.vhosts(), broker.store(), &vhost, &change)?;
        }
        MetaTable::Queues => put_queue(broker, key, value)?,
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
            put_parameter(broker.vhosts(), broker.services(), &vhost, (component, name), value)?;
        }
        MetaTable::GlobalParameters => {
            let (name, value) = records::read_global_parameter(key, value)?;
            broker.parameters().restore(name, value);
        }
        // Only membership, placement and conversions are shared from this table.
        MetaTable::System => broker.members_changed(),
        MetaTable::SharedLog => {}
    }
    Ok(())
}

fn put_exchange(
    vhosts: &VirtualHosts,
    store: &Store,
    vhost: &str,
    change: &TopologyChange,
) -> Result<(), Problem> {
    let (Ok(vhost), TopologyChange::PutExchange(exchange)) = (vhosts.get(vhost), change) else {
        return Ok(());
    };
    vhost.change(|inner| {
        if inner.topology.exchange(&exchange.name).is_some_and(|known| known != exchange) {
            warn!(
                vhost = %vhost.name(), exchange = %exchange.name,
                "conflicting exchange declaration: another node declared it first"
            );
            inner.topology.delete_exchange(&exchange.name, false)?;
        }
        if inner.topology.exchange(&exchange.name).is_none() && inner.topology.restore(change) {
            inner.apply_exchange_policy(&exchange.name);
            let ops = vhost.topology_ops(store, std::slice::from_ref(change));
            store.persist(ops);
        }
        Ok(())
    })
}

fn put_queue(broker: &Arc<Broker>, key: &[u8], value: &[u8]) -> Result<(), Problem> {
    let (id, definition, setup) = records::read_queue(key, value)?;
    let Ok(vhost) = broker.vhost(&definition.vhost) else { return Ok(()) };
    if definition.group.is_some() && broker.services().groups().is_some_and(Groups::are_shared) {
        return put_replicated_queue(broker, &vhost, id, (definition, setup));
    }
    let home = broker.nodes().home_of(id);
    let known = vhost.find_queue(&definition.name);
    let outdated = known.as_ref().filter(|known| is_outdated(broker, known, id));
    let routes = outdated.map(|outdated| delete_outdated(broker, &vhost, outdated));
    let Some(known) = known.filter(|_| routes.is_none()) else {
        // A queue of this node was declared before a crash, and the other nodes already knew it.
        let queue = restore_empty(broker, &vhost, id, (definition, setup), None)?;
        vhost.change(|inner| {
            for route in routes.iter().flatten() {
                if inner.topology.restore(route)
                    && let TopologyChange::PutExchange(exchange) = route
                {
                    inner.apply_exchange_policy(&exchange.name);
                }
            }
        });
        home.inspect(|home| broker.forward(queue, home));
        return Ok(());
    };
    let Some(home) = home else {
        // This node's own queues are changed here only.
        return Ok(());
    };
    let (vhost_name, name) = (vhost.name(), &definition.name);
    if known.id == id {
        // Only the queue on the owning node is paused.
        known.lock().setup = QueueSetup { paused: false, ..setup };
    } else if can_give_way(broker, &known) {
        if (known.definition.durable, &known.lock().setup.arguments) != (definition.durable, &setup.arguments)
        {
            warn!(
                vhost = %vhost_name, queue = %name, node = %home,
                "conflicting queue declaration: another node declared it first and owns it"
            );
        }
        let former = Former { queue: known, is_resumed: false };
        broker.forward(restore_empty(broker, &vhost, id, (definition, setup), Some(former))?, &home);
    } else if known.definition.durable {
        warn!(
            vhost = %vhost_name, queue = %name, node = %home,
            "conflicting queue declaration: another node declared it first and owns it"
        );
        // Its messages are forwarded to the other node.
        vhost.change(|inner| inner.elsewhere.insert(known.id, home.clone()));
        broker.forward(known, &home);
    } else {
        warn!(
            vhost = %vhost_name, queue = %name, node = %home,
            "another node's queue is shadowed by a local transient queue"
        );
    }
    Ok(())
}

/// Whether a queue that another node had declared was deleted before its name got this id. A node that is behind
/// adopts only the last state of a name, so it misses the deletion.
fn is_outdated(broker: &Broker, known: &QueueHandle, id: QueueId) -> bool {
    known.id != id && known.definition.group.is_none() && NodeNumber::of(known.id) != broker.nodes().own
}

/// Deletes such a queue. Returns its bindings, and before them the exchanges that went with them: the next queue may
/// have the same, and their own deletions are adopted separately.
fn delete_outdated(broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) -> Vec<TopologyChange> {
    let to = DestinationName::Queue(queue.definition.name.clone());
    let (bindings, mut sources) = vhost.with_topology(|topology| {
        let bindings = topology.bindings_to(&to);
        let sources: Vec<_> =
            bindings.iter().filter_map(|binding| topology.exchange(&binding.source).cloned()).collect();
        (bindings, sources)
    });
    delete_queue(broker, queue);
    sources.retain(|source| !vhost.has_exchange(&source.name));
    sources.dedup();
    let sources = sources.into_iter().map(TopologyChange::PutExchange);
    sources.chain(bindings.into_iter().map(TopologyChange::PutBinding)).collect()
}

/// Whether a queue of this node can pass its messages and consumers to one that another node has declared first.
fn can_give_way(broker: &Broker, queue: &QueueHandle) -> bool {
    let QueueDefinition { owner, group, .. } = &queue.definition;
    let is_own = NodeNumber::of(queue.id) == broker.nodes().own;
    is_own && owner.is_none() && group.is_none() && !queue.is_stream && broker.stores(&queue.definition)
}

/// Adopts a queue of a replication group, which every node has.
fn put_replicated_queue(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    id: QueueId,
    (definition, setup): (QueueDefinition, QueueSetup),
) -> Result<(), Problem> {
    let (vhost_name, name) = (vhost.name().clone(), definition.name.clone());
    let (mut bindings, mut former) = (Vec::new(), None);
    let conversion = broker.conversion_to(id, &definition);
    let is_filling =
        conversion.as_ref().is_some_and(|conversion| conversion.filler(&broker.nodes()).is_some());
    let replaced = conversion.and_then(|conversion| conversion.former());
    match vhost.find_shared_queue(&name) {
        Some(known) if known.id == id => {
            known.lock().setup = setup;
            apply_policies::apply_settings(broker.services(), &known);
            return Ok(());
        }
        Some(known) if known.is_shared_schedule() => {}
        // Its id is another one if this node has lost a concurrent declaration.
        Some(known) if replaced.is_some() && known.definition.durable && known.definition.group.is_none() => {
            former = Some(known);
        }
        Some(known) if !known.definition.durable => {
            warn!(
                vhost = %vhost_name, queue = %name,
                "a replicated queue is shadowed by a local transient queue"
            );
            return Ok(());
        }
        Some(known) => {
            warn!(
                vhost = %vhost_name, queue = %name,
                "conflicting queue declaration: another node's earlier queue replaces the local one"
            );
            let to = DestinationName::Queue(name);
            bindings = vhost.with_topology(|topology| topology.bindings_to(&to));
            // Messages for this queue go to its replacement.
            known.lock().deleted = true;
            vhost.change(|inner| {
                inner.queues.remove(&known.id);
                inner.elsewhere.remove(&known.id);
            });
        }
        // A new node takes part like the others: it may have inherited the former queue.
        None => {
            if let Some((id, definition, setup)) = replaced.filter(|_| is_filling) {
                former = Some(restore_empty(broker, vhost, id, (definition, setup), None)?);
            }
        }
    }
    let former = former.map(|queue| Former { queue, is_resumed: false });
    let queue = restore_empty(broker, vhost, id, (definition, setup), former)?;
    if queue.has_stream_here {
        broker.replicates_streams();
    }
    if queue.is_shared_schedule() {
        broker.membership().inspect(|membership| membership.require_shared_schedules());
    }
    vhost.change(|inner| {
        for binding in bindings {
            inner.topology.restore(&TopologyChange::PutBinding(binding));
        }
    });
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
        vhost.change(|inner| inner.parameters.insert((component, name), value));
    }
    Ok(())
}

fn policy_kind(component: &str) -> Option<PolicyKind> {
    PolicyKind::ALL.into_iter().find(|kind| kind.component() == component)
}

/// Deletes a queue whose deletion is committed.
pub(super) fn delete_queue(broker: &Broker, queue: &Arc<QueueHandle>) {
    if let Ok(vhost) = broker.vhost(&queue.definition.vhost) {
        // An unconditional deletion cannot be refused.
        let _ = broker.remove_queue(&vhost, queue, DeleteIf::default());
    }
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
            let [vhost, name] = two()?;
            let Ok(vhost) = broker.vhost(&vhost) else { return Ok(()) };
            if let Some(queue) =
                vhost.find_shared_queue(&name).filter(|queue| broker.stores(&queue.definition))
            {
                // The queue may have been declared here again since.
                let is_deleted = || broker.is_deleted(&(table, key.to_vec()));
                broker.remove_queue_if(&vhost, &queue, |_, _| Ok(is_deleted()))?;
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
        vhost.change(|inner| inner.parameters.remove(&(component, name)));
    }
}
