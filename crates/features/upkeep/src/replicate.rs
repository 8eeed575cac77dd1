//! Converts a queue of one node of a cluster to a replicated quorum queue. Any node can ask for that: it is a change of
//! the definitions, and the nodes do the rest by themselves (`cluster/converting`).

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use posthouse_model::args::QueueArguments;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::actions::AdminError;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_node::cluster::shared::Definitions;
use posthouse_node::cluster::shared::conversions::{Conversion, Stored};
use posthouse_node::cluster::shared::occupancy::Occupancy;
use posthouse_vhosts::monitoring::events::declarations::queue_fields;
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::setup::QueueSetup;
use serde::{Deserialize, Serialize};

/// The pause before other nodes are asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// Makes a queue a replicated quorum queue, and returns the type that it had once the running nodes have moved their
/// messages. Returns `None` where that takes no other queue: outside a cluster, and for a queue that is replicated but
/// of another type, or cannot be replicated.
///
/// # Errors
/// The queue has an argument that quorum queues refuse, a node is too old, or the queue's node is down.
pub fn replicate(broker: &Broker, vhost: &str, name: &str) -> Result<Option<QueueKind>, AdminError> {
    let Some(definitions) = broker.shared_definitions() else { return Ok(None) };
    definitions.catch_up()?;
    let Some(former) = definitions.queue(vhost, name) else { return Ok(None) };
    let (_, definition, setup) = &former;
    let (from, is_replicated) = (setup.kind(), definition.group.is_some());
    if !definition.durable
        || definition.is_in_database()
        || from == QueueKind::Stream
        || is_replicated && from == QueueKind::Classic
    {
        return Ok(None);
    }
    if !is_replicated {
        begin(broker, &definitions, &former)?;
    }
    let queue = broker.vhost(vhost)?.find_queue(name).ok_or_else(|| BrokerError::no_queue(vhost, name))?;
    if queue.definition.group.is_none() {
        return Err(refused(name, "it was changed at the same time; try again"));
    }
    if !is_replicated {
        broker
            .events()
            .emit("queue.converted", |fields| queue_fields(fields, &queue).text("from", from.name()));
    }
    while is_unfinished(broker, &queue)? {
        thread::sleep(PAUSE);
    }
    Ok(Some(from))
}

/// Proposes the queue's replacement, and waits until this node has adopted the decision.
fn begin(broker: &Broker, definitions: &Definitions, former: &Stored) -> Result<(), AdminError> {
    let (id, definition, setup) = former;
    let (vhost, name) = (&*definition.vhost, &*definition.name);
    let arguments = setup.arguments_of(QueueKind::Quorum);
    QueueArguments::parse(arguments.clone(), Resource::queue(vhost, name))?;
    if let Some(home) = broker.nodes().home_of(*id).filter(|home| !broker.is_online(home)) {
        return Err(refused(name, &format!("its node {home} is down")));
    }
    let setup = QueueSetup { paused: setup.paused, ..QueueSetup::declared(arguments) };
    let choose = |inner: &mut _| broker.group_for(inner, definition, &setup, &Occupancy::default()).group;
    let group = broker.vhost(vhost)?.change(choose);
    let successor = (broker.store().next_queue_id(), QueueDefinition { group, ..definition.clone() }, setup);
    let conversion = Conversion::new(former, &successor).after(broker.conversion_to(*id, definition));
    broker.store().persist(vec![conversion.put()]);
    Ok(definitions.catch_up()?)
}

/// Whether a running node has yet to move messages into the queue.
pub fn is_unfinished(broker: &Broker, queue: &QueueHandle) -> Result<bool, AdminError> {
    let Some(conversion) = broker.conversion_to(queue.id, &queue.definition) else { return Ok(false) };
    let (QueueDefinition { vhost, name, .. }, nodes) = (&queue.definition, broker.nodes());
    let filler = conversion.filler(&nodes);
    let is_down = |(node, name): &&(_, Name)| Some(*node) == filler && !broker.is_online(name);
    if let Some((_, home)) = nodes.others().find(is_down) {
        return Err(refused(
            name,
            &format!("its node {home} is down; the conversion goes on when it is back"),
        ));
    }
    if broker.workers().are_stopping() {
        return Err(refused(name, "this node is stopping; the conversion goes on by itself"));
    }
    let question = HasConverted { vhost: vhost.to_string(), queue: name.to_string() };
    let is_busy = |node: &str| broker.is_online(node) && broker.call(node, &question).wait() != Ok(true);
    Ok(filler.is_some()
        || !has_converted(broker, vhost, name)
        || nodes.others().any(|(_, node)| is_busy(node)))
}

/// Asks another node for [`has_converted`].
#[derive(Serialize, Deserialize)]
struct HasConverted {
    vhost: String,
    queue: String,
}

impl Command for HasConverted {
    const NAME: &str = "converted";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = bool;
}

/// Whether this node has no messages left to move into a converted queue.
pub(crate) fn has_converted(broker: &Broker, vhost: &str, name: &str) -> bool {
    let queue = broker.vhost(vhost).ok().and_then(|vhost| vhost.find_queue(name));
    let is_successor = |queue: &QueueHandle| {
        queue.definition.group.is_some() || broker.conversion_to(queue.id, &queue.definition).is_some()
    };
    queue.is_none_or(|queue| is_successor(&queue) && !queue.lock().converting)
}

fn refused(queue: &str, why: &str) -> AdminError {
    AdminError::NotConvertible(queue.to_owned(), QueueKind::Quorum.name(), why.to_owned())
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, HasConverted { vhost, queue }| Ok(has_converted(broker, &vhost, &queue)));
}
