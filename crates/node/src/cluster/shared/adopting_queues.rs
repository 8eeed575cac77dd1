//! Adopts a queue, whose name may belong to another one here: a deleted or converted queue, or the loser of concurrent
//! declarations.

use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, TopologyChange};
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::queue::update::Effects;
use posthouse_vhosts::replication::nodes::NodeNumber;
use posthouse_vhosts::vhost::activity::Counted;
use posthouse_vhosts::vhost::{VirtualHost, apply_policies};
use tracing::warn;

use super::adopting::Problem;
use super::conversions::Stored;
use super::ops::Key;
use super::tables::{names, was_own};
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::cluster::converting::Former;
use crate::cluster::moving::successors;
use crate::cluster::replicated::in_sync;
use crate::lifecycle::start::restore_empty;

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
    let (id, mut definition, setup) = records::read_queue(key, value)?;
    let Ok(vhost) = broker.vhost(&definition.vhost) else { return Ok(()) };
    if setup.moved.is_some() && successors::switch_if_moved(broker, &(id, definition.clone(), setup.clone()))
    {
        return Ok(());
    }
    let is_deleted = |known: &Arc<QueueHandle>| {
        let conversion = || broker.conversion_to(id, &definition);
        let is_converted = || conversion().is_some_and(|conversion| conversion.has_replaced(known.id));
        // Each node had its own, so another node's snapshot lacks it.
        let was_unshared = || was_own(MetaTable::Queues, key) && can_give_way(broker, known);
        known.id != id && superseded.contains(&known.id) && !is_converted() && !was_unshared()
    };
    let deleted = vhost.find_shared_queue(&definition.name).filter(is_deleted);
    let delete = |queue: Arc<QueueHandle>| make_way(&vhost, &queue, || delete_queue(broker, &queue));
    let routes = deleted.map(delete).unwrap_or_default();
    let Some(definitions) = broker.shared_definitions() else { return Ok(()) };
    let key = (MetaTable::Queues, key.to_vec());
    if let Some(proposal) = definitions.claims.winner(&key, value) {
        definition.owner = definition.owner.and(Some(proposal.connection));
        let created = proposal.create(|| put_in_place(broker, &vhost, &key, (id, definition, setup)))?;
        vhost.activity().count(Protocol::default(), Counted::QueueCreated, 1);
        *proposal.queue.lock() = created;
    } else {
        let created = put_in_place(broker, &vhost, &key, (id, definition, setup))?;
        // Unless it is inherited, it was declared before a crash, and its lifetime has ended with that.
        let is_stale = |queue: &Arc<QueueHandle>| {
            !queue.definition.durable
                && !queue.is_proxy
                && broker.conversion_to(id, &queue.definition).is_none()
        };
        definitions.claims.abandoned.lock().extend(created.filter(is_stale));
    }
    restore_routes(broker, &vhost, routes);
    Ok(())
}

/// The bindings of a removed queue, and the exchanges that went with them.
#[derive(Default)]
struct Routes {
    sources: Vec<(ExchangeRecord, DeclarationId)>,
    bindings: Vec<BindingRecord>,
}

/// Removes a queue for the next one of its name. That may have the same routes, whose own deletions are adopted
/// separately.
fn make_way(vhost: &VirtualHost, queue: &QueueHandle, remove: impl FnOnce()) -> Routes {
    let to = DestinationName::Queue(queue.definition.name.clone());
    let mut routes = vhost.with_topology(|topology| {
        let bindings = topology.bindings_to(&to);
        let sources = bindings.iter().filter_map(|binding| topology.exchange(&binding.source));
        let sources = sources.map(|source| (source.clone(), vhost.exchange_id(&source.name))).collect();
        Routes { sources, bindings }
    });
    remove();
    routes.sources.retain(|(source, _)| !vhost.has_exchange(&source.name));
    routes.sources.dedup();
    routes
}

/// Gives a queue the exchanges and bindings of the one that it has replaced.
fn restore_routes(broker: &Broker, vhost: &VirtualHost, routes: Routes) {
    for (source, id) in routes.sources {
        let (name, change) = (source.name.clone(), TopologyChange::PutExchange(source));
        vhost.change(|inner| {
            if inner.topology.restore(&change) {
                inner.apply_exchange_policy(&name);
                vhost.set_exchange_id(&name, id);
                broker.store().persist(vhost.topology_ops(broker.store(), &[change]));
            }
        });
    }
    for binding in routes.bindings {
        vhost.change(|inner| inner.topology.restore(&TopologyChange::PutBinding(binding)));
    }
}

/// Whether a queue of this node can pass its messages and consumers to one that another node has declared first.
fn can_give_way(broker: &Broker, queue: &QueueHandle) -> bool {
    let QueueDefinition { owner, group, .. } = &queue.definition;
    let is_own = NodeNumber::of(queue.id) == broker.nodes().own;
    is_own && owner.is_none() && group.is_none() && !queue.is_stream && broker.stores(&queue.definition)
}

/// Brings the arguments of a known queue up to date.
fn put_setup(broker: &Broker, queue: &Arc<QueueHandle>, setup: QueueSetup) {
    if queue.definition.group.is_some() {
        queue.set_setup(&mut queue.lock(), setup);
        apply_policies::apply_settings(broker.services(), queue);
        in_sync::note_arguments(broker, queue);
    } else if queue.is_proxy {
        // A queue of one node is changed only there, and its proxies are not paused.
        queue.set_setup(&mut queue.lock(), QueueSetup { paused: false, ..setup });
    }
}

/// Gives a queue its name, whichever queue has that here. Returns the queue if it is new.
fn put_in_place(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    key: &Key,
    (id, definition, setup): Stored,
) -> Result<Option<Arc<QueueHandle>>, Problem> {
    let (vhost_name, name) = (vhost.name().clone(), definition.name.clone());
    let (mut routes, mut former) = (Routes::default(), None);
    let conversion = broker.conversion_to(id, &definition);
    let is_filling =
        conversion.as_ref().is_some_and(|conversion| conversion.filler(&broker.nodes()).is_some());
    let replaced = conversion.and_then(|conversion| conversion.former());
    match vhost.find_shared_queue(&name) {
        Some(known) if known.id == id => {
            put_setup(broker, &known, setup);
            return Ok(None);
        }
        // This node has just deleted or declared the name, which is adopted again when that is decided.
        _ if definition.group.is_none() && broker.is_changing(key) => return Ok(None),
        Some(known) if known.is_shared_schedule() => {}
        // Its id is another one if this node has lost a concurrent declaration.
        Some(known)
            if replaced.as_ref().is_some_and(|(id, ..)| known.definition.durable || known.id == *id)
                && known.definition.group.is_none() =>
        {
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
    if vhost.queue_by_id(id).is_some_and(|queue| queue.is_dormant()) {
        successors::switch(broker, vhost, None, (id, definition, setup));
        restore_routes(broker, vhost, routes);
        return Ok(None);
    }
    let former = former.map(|queue| Former { queue, is_resumed: false });
    let queue = restore_empty(broker, vhost, id, (definition, setup), former)?;
    if queue.is_shared_schedule() {
        broker.membership().inspect(|membership| membership.require_shared_schedules());
    }
    if !queue.is_proxy {
        // A policy that was set just now has not found the queue.
        apply_policies::apply_to(broker.services(), vhost, &queue);
    }
    restore_routes(broker, vhost, routes);
    Ok(Some(queue))
}

/// Removes the loser of concurrent declarations from this node only.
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
        if queue.is_stream {
            // Its vacancies are committed too, and the later partitions must not move up until they are adopted.
            vhost.change(|inner| inner.queues.contains_key(&queue.id).then(|| inner.vacate(queue)));
        }
        // An unconditional deletion cannot be refused.
        let _ = broker.remove_queue(&vhost, queue, DeleteIf::default());
    }
}
