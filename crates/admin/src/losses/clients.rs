//! What is lost when connections are closed, or the sessions of MQTT clients are deleted.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_node::broker::declare::mqtt_groups::memberships;
use posthouse_node::cluster::all_nodes::{Inquiry, check_confirmed};
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_node::mqtt::sessions::{QUEUES, is_for_marks, queues_of};
use posthouse_vhosts::queue::mqtt_names::{QUEUE_PREFIX, client_id_in, of_cluster, queue_name};
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use super::{Loss, contents, named, queues};
use crate::mqtt::sessions::{self, Which};
use crate::{AdminError, ConnectionFilter, Result, check_vhost, find_vhost, listings};

/// Returns the losses of [`crate::close_connections`]: the connections, and the queues that end with them.
pub fn close(broker: &Broker, which: ConnectionFilter) -> Result<Vec<Loss>> {
    let (by_vhost, losses) = find(broker, which)?;
    add_ending_queues(broker, by_vhost, losses)
}

/// Returns the losses of draining the named node: its connections, and the queues that end with them.
pub fn drain(broker: &Broker, node: &str) -> Result<Vec<Loss>> {
    let command = FindClosed(ConnectionFilter::All);
    let by_vhost = match node == broker.settings().node_name {
        true => command.run(broker),
        false => broker.call_within(node, &command, BRIEF_TIME).wait().map_err(|why| why.on(node))?,
    };
    let connections = by_vhost.values().map(|closed| closed.count).sum();
    add_ending_queues(broker, by_vhost, vec![Loss::new(connections, "connections", format!("node {node}"))])
}

/// Adds the losses of the queues that end with these connections.
fn add_ending_queues(
    broker: &Broker,
    by_vhost: BTreeMap<String, Closed>,
    mut losses: Vec<Loss>,
) -> Result<Vec<Loss>> {
    for (vhost, Closed { connections, mut queues, .. }) in by_vhost {
        let Ok(host) = broker.vhost(&vhost) else { continue };
        let auto_delete = host.queues_where(|queue| queue.definition.auto_delete);
        let mut ends = HashMap::<String, bool>::new();
        for consumer in listings::consumers_of(broker, &auto_delete)? {
            *ends.entry(consumer.queue_name).or_insert(true) &= connections.contains(&consumer.connection);
        }
        queues.extend(ends.into_iter().filter_map(|(queue, ends)| ends.then_some(queue)));
        let counted = contents::count(broker, &vhost, Some(queues.into_iter().collect()))?;
        losses.extend(queues::with_definitions(&host, &counted, None));
    }
    Ok(losses)
}

/// Counts the connections to a virtual host.
pub(super) fn of_vhost(broker: &Broker, vhost: &str) -> Result<Vec<Loss>> {
    Ok(find(broker, ConnectionFilter::InVhost(vhost.to_owned()))?.1)
}

/// Finds the connections of all nodes, and returns them by virtual host and as losses.
fn find(broker: &Broker, which: ConnectionFilter) -> Result<(BTreeMap<String, Closed>, Vec<Loss>)> {
    if let ConnectionFilter::InVhost(vhost) = &which {
        check_vhost(broker.vhosts(), vhost)?;
    }
    let command = FindClosed(which);
    let (mut by_vhost, answers) = (command.run(broker), Inquiry::of_others(broker, &command).answers());
    let is_complete = check_confirmed(broker, &answers).is_ok();
    for (vhost, part) in answers.into_iter().flat_map(|(_, part)| part) {
        let sum = by_vhost.entry(vhost).or_default();
        sum.count += part.count;
        sum.connections.extend(part.connections);
        sum.queues.extend(part.queues);
    }
    let mut losses = Vec::new();
    for (vhost, closed) in &by_vhost {
        losses.push(Loss::new(closed.count, "connections", format!("vhost '{vhost}'")));
    }
    match command.0 {
        ConnectionFilter::Named(_) if !losses.is_empty() => {}
        _ if !is_complete => losses.push(Loss::uncounted("connections", "the nodes that did not answer")),
        ConnectionFilter::Named(name) => return Err(AdminError::NoSuchConnection(name)),
        _ => {}
    }
    Ok((by_vhost, losses))
}

/// One node's part of [`find`].
#[derive(Serialize, Deserialize)]
struct FindClosed(ConnectionFilter);

/// The names of connections to one virtual host, and of the queues that belong to them.
#[derive(Default, Serialize, Deserialize)]
struct Closed {
    count: u64,
    connections: BTreeSet<String>,
    queues: BTreeSet<String>,
}

impl Command for FindClosed {
    const NAME: &str = "find_connections_to_close";
    type Output = BTreeMap<String, Closed>;
}

impl FindClosed {
    fn run(&self, broker: &Broker) -> BTreeMap<String, Closed> {
        let (mut by_vhost, mut ids) = (BTreeMap::<String, Closed>::new(), HashSet::new());
        for info in broker.connections().list().iter().filter(|info| self.0.matches(info)) {
            ids.insert(info.id);
            let closed = by_vhost.entry(info.vhost.clone()).or_default();
            closed.count += 1;
            closed.connections.insert(info.name.clone());
            if let (Some(client_id), Ok(vhost)) = (info.client_id(), broker.vhost(&info.vhost)) {
                let session = queues_of(&vhost, client_id).into_iter().flatten();
                let transient = session.filter(|queue| !queue.definition.durable);
                closed.queues.extend(transient.map(|queue| queue.definition.name.to_string()));
            }
        }
        for (vhost, closed) in &mut by_vhost {
            let Ok(vhost) = broker.vhost(vhost) else { continue };
            let owned =
                vhost.queues_where(|queue| queue.definition.owner.is_some_and(|id| ids.contains(&id)));
            closed.queues.extend(owned.iter().map(|queue| queue.definition.name.to_string()));
        }
        by_vhost
    }
}

/// Returns the losses of [`sessions::delete`].
pub fn delete_mqtt_sessions(broker: &Broker, vhost: &str, which: &Which) -> Result<Vec<Loss>> {
    let (host, mut losses) = (find_vhost(broker.vhosts(), vhost)?, Vec::new());
    let sessions = sessions::deletable(broker, vhost, which)?;
    let mut names = abandoned_shares(&host, &sessions.iter().map(|row| row.client_id.as_str()).collect());
    for session in &sessions {
        let of = named("client", &session.client_id, vhost);
        losses.push(Loss::new(1, "MQTT sessions", &of));
        losses.push(Loss::new(session.subscriptions as u64, "subscriptions", &of));
        let own = (0..QUEUES).map(|index| queue_name(&session.client_id, index));
        names
            .extend(own.flat_map(|name| [of_cluster(name.clone()), name]).filter(|name| !is_for_marks(name)));
    }
    let counted = contents::count(broker, vhost, Some(names))?;
    Ok(counted.iter().flat_map(|(name, contents)| contents.losses(vhost, name)).chain(losses).collect())
}

/// Returns the names that the queues of shared subscriptions have, if these clients are their only members.
fn abandoned_shares(vhost: &VirtualHost, clients: &HashSet<&str>) -> Vec<String> {
    let mut ends = HashMap::<String, bool>::new();
    for queue in vhost.all_queues() {
        let Some(client_id) = client_id_in(&queue.definition.name) else { continue };
        for filter in vhost.with_topology(|topology| memberships(topology, &queue)) {
            *ends.entry(format!("{QUEUE_PREFIX}{filter}")).or_insert(true) &= clients.contains(client_id);
        }
    }
    ends.into_iter()
        .filter(|(_, ends)| *ends)
        .flat_map(|(name, _)| [of_cluster(name.clone()), name])
        .collect()
}

/// Registers the handler of this module's command.
pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: FindClosed| Ok(command.run(broker)));
}
