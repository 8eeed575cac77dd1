//! Adopts a queue, whose name may belong to another one here: a deleted or converted queue, or the loser of concurrent
//! declarations.

use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_queue::topology::{DestinationName, TopologyChange};
use posthouse_storage::meta::MetaTable;
use tracing::warn;

use super::adopting::Problem;
use super::tables::{names, was_own};
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::cluster::converting::Former;
use crate::cluster::nodes::NodeNumber;
use crate::cluster::replicated::groups::Groups;
use crate::definitions::records;
use crate::lifecycle::start::restore_empty;
use crate::queue::handle::{QueueDefinition, QueueHandle};
use crate::queue::setup::QueueSetup;
use crate::queue::update::Effects;
use crate::vhost::{VirtualHost, apply_policies};

/// Returns the broker's queue for a key of the table `queues`.
pub(super) fn known_queue(broker: &Broker, key: &[u8]) -> Option<(Arc<VirtualHost>, Arc<QueueHandle>)> {
    let [vhost, name] = names(key)?;
    let vhost = broker.vhost(&vhost).ok()?;
    vhost.find_shared_queue(&name).map(|queue| (vhost, queue))
}

pub(super) fn put_queue(
    broker: &Arc<Broker>,
    key: &[u8],
    value: &[u8],
    superseded: &[QueueId],
) -> Result<(), Problem> {
    let (id, definition, setup) = records::read_queue(key, value)?;
    let Ok(vhost) = broker.vhost(&definition.vhost) else { return Ok(()) };
    let is_deleted = |known: &Arc<QueueHandle>| {
        let former = || broker.conversion_to(id, &definition).and_then(|conversion| conversion.former());
        let is_converted = || former().is_some_and(|(former, ..)| former == known.id);
        // Each node had its own, so another node's snapshot lacks it.
        let was_unshared = || was_own(MetaTable::Queues, key) && can_give_way(broker, known);
        known.id != id && superseded.contains(&known.id) && !is_converted() && !was_unshared()
    };
    let deleted = vhost.find_shared_queue(&definition.name).filter(is_deleted);
    let delete = |queue: Arc<QueueHandle>| make_way(&vhost, &queue, || delete_queue(broker, &queue));
    let routes = deleted.map(delete).unwrap_or_default();
    if definition.group.is_some() && broker.services().groups().is_some_and(Groups::are_shared) {
        put_replicated_queue(broker, &vhost, id, (definition, setup))?;
    } else {
        put_queue_of_node(broker, &vhost, id, (definition, setup))?;
    }
    restore_routes(broker, &vhost, &routes);
    Ok(())
}

/// Removes a queue for the next one of its name. Returns its bindings, and before them the exchanges that went with
/// them: the next queue may have the same, and their own deletions are adopted separately.
fn make_way(vhost: &VirtualHost, queue: &QueueHandle, remove: impl FnOnce()) -> Vec<TopologyChange> {
    let to = DestinationName::Queue(queue.definition.name.clone());
    let (bindings, mut sources) = vhost.with_topology(|topology| {
        let bindings = topology.bindings_to(&to);
        let sources: Vec<_> =
            bindings.iter().filter_map(|binding| topology.exchange(&binding.source).cloned()).collect();
        (bindings, sources)
    });
    remove();
    sources.retain(|source| !vhost.has_exchange(&source.name));
    sources.dedup();
    let sources = sources.into_iter().map(TopologyChange::PutExchange);
    sources.chain(bindings.into_iter().map(TopologyChange::PutBinding)).collect()
}

/// Gives a queue the exchanges and bindings of the one that it has replaced.
fn restore_routes(broker: &Broker, vhost: &VirtualHost, routes: &[TopologyChange]) {
    for route in routes {
        vhost.change(|inner| {
            if inner.topology.restore(route)
                && let TopologyChange::PutExchange(exchange) = route
            {
                inner.apply_exchange_policy(&exchange.name);
                broker.store().persist(vhost.topology_ops(broker.store(), std::slice::from_ref(route)));
            }
        });
    }
}

/// Adopts a queue that one node has.
fn put_queue_of_node(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    id: QueueId,
    (definition, setup): (QueueDefinition, QueueSetup),
) -> Result<(), Problem> {
    let home = broker.nodes().home_of(id);
    let Some(known) = vhost.find_queue(&definition.name) else {
        // A queue of this node was declared before a crash, and the other nodes already knew it.
        restore_empty(broker, vhost, id, (definition, setup), None)?;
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
        restore_empty(broker, vhost, id, (definition, setup), Some(former))?;
    } else if known.definition.durable {
        warn!(
            vhost = %vhost_name, queue = %name, node = %home,
            "conflicting queue declaration: another node declared it first and owns it"
        );
        restore_empty(
            broker,
            vhost,
            id,
            (definition, setup),
            Some(Former { queue: known, is_resumed: false }),
        )?;
    } else {
        warn!(
            vhost = %vhost_name, queue = %name, node = %home,
            "another node's queue is shadowed by a local transient queue"
        );
    }
    Ok(())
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
    let (mut routes, mut former) = (Vec::new(), None);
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
        Some(known) => {
            warn!(
                vhost = %vhost_name, queue = %name,
                "conflicting queue declaration: another node's earlier queue replaces the local one"
            );
            match can_give_way(broker, &known) {
                true => former = Some(known),
                false => routes = make_way(vhost, &known, || evict(broker, vhost, &known)),
            }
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
    if queue.is_shared_schedule() {
        broker.membership().inspect(|membership| membership.require_shared_schedules());
    }
    restore_routes(broker, vhost, &routes);
    Ok(())
}

/// Removes the loser of concurrent declarations from this node only. Every node needs the winner, even at the price of
/// an exclusive queue: it may come to lead it.
fn evict(broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) {
    let mut effects = Effects::default();
    match queue.definition.group {
        // Messages for this queue go to its replacement.
        Some(_) => queue.lock().deleted = true,
        None => broker.discard_queue(queue, &mut queue.lock(), &mut effects),
    }
    vhost.change(|inner| {
        inner.queues.remove(&queue.id);
        inner.elsewhere.remove(&queue.id);
        inner.topology.remove_queue(queue.id);
    });
    effects.carry_out(broker.services());
}

/// Deletes a queue whose deletion is committed.
pub(super) fn delete_queue(broker: &Broker, queue: &Arc<QueueHandle>) {
    if let Ok(vhost) = broker.vhost(&queue.definition.vhost) {
        // An unconditional deletion cannot be refused.
        let _ = broker.remove_queue(&vhost, queue, DeleteIf::default());
    }
}
