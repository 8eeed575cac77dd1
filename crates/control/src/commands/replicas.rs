//! RabbitMQ's commands for the replicas of quorum queues. Here they concern the queues' replication groups, and as the
//! cluster places those by itself, only the leadership can be moved: the other commands succeed if their goal holds.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use posthouse_admin::AdminError;
use posthouse_admin::cluster::{self, ReplicaRow};
use posthouse_admin::losses::Loss;
use posthouse_model::errors::BrokerError;
use posthouse_model::text::pattern::Pattern;
use posthouse_node::broker::Broker;
use posthouse_topics::assignments::ask_to_lead;
use posthouse_vhosts::replication::nodes::Membership;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{PATIENCE, PAUSE, check_is_node};
use super::lost_nodes::ForceForget;
use super::{Failure, Shared, dry_run, root};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    TransferLeadership(OfQueue),
    AddMember(OfQueue),
    DeleteMember(OfQueue),
    Grow { node: String, strategy: String, vhost_pattern: String, queue_pattern: String },
    Shrink { node: String },
    ForceForgetClusterNodes(ForceForget),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfQueue {
    #[serde(default = "root")]
    vhost: String,
    queue: String,
    node: String,
}

/// How long a leadership may take to move.
const TRANSFER_TIME: Duration = Duration::from_secs(5);

/// Runs a command.
pub(super) fn run(shared: &Shared, command: &Command) -> Result<Value, Failure> {
    let broker = &*shared.broker;
    let Some(members) = broker.membership() else {
        return Err(Failure::state("this broker is in no cluster: its queues have one replica".to_owned()));
    };
    let group_of = |name, of: &OfQueue| check_is_node(shared, name, &of.node).and_then(|()| of.group(broker));
    let group = match command {
        Command::TransferLeadership(of) => {
            let group = group_of("transfer_leadership", of)?;
            transfer_leadership(broker, group, &of.node).map(|()| group)?
        }
        Command::AddMember(of) => {
            let group = group_of("add_member", of)?;
            await_votes(broker, members, &[group].into(), &of.node).map(|()| group)?
        }
        Command::DeleteMember(of) => {
            let group = group_of("delete_member", of)?;
            check_has_none(broker, &of.node, |other| other == group).map(|()| group)?
        }
        Command::Grow { node, strategy, vhost_pattern, queue_pattern } => {
            check_is_node(shared, "grow", node)?;
            let groups = groups_to_grow(broker, node, strategy, (vhost_pattern, queue_pattern))?;
            return await_votes(broker, members, &groups, node).map(|()| json!({"groups": groups.len()}));
        }
        Command::ForceForgetClusterNodes(command) => return command.run(members),
        Command::Shrink { node } => {
            check_is_node(shared, "shrink", node)?;
            return check_has_none(broker, node, |_| true).map(|()| Value::Null);
        }
    };
    Ok(json!({"group": group}))
}

/// Lists what a command would lose.
pub(super) fn losses(shared: &Shared, command: &Command) -> Result<Vec<Loss>, Failure> {
    match command {
        Command::ForceForgetClusterNodes(command) => command.losses(&shared.broker),
        _ => Err(dry_run::missing()),
    }
}

impl OfQueue {
    fn group(&self, broker: &Broker) -> Result<u16, Failure> {
        let (vhost, name) = (broker.vhost(&self.vhost).map_err(AdminError::from)?, &self.queue);
        let queue = vhost
            .find_queue(name)
            .ok_or_else(|| AdminError::from(BrokerError::no_queue(vhost.name(), name)))?;
        cluster::group_of(&queue).ok_or_else(|| {
            Failure::state(format!("expected a replicated queue, got '{name}', which stays on its node"))
        })
    }
}

fn groups_to_grow(
    broker: &Broker,
    node: &str,
    strategy: &str,
    (vhosts, queues): (&str, &str),
) -> Result<BTreeSet<u16>, Failure> {
    let pattern =
        |text| Pattern::new(text).map_err(|problem| Failure::usage(format!("pattern {text:?}: {problem}")));
    let (vhosts, queues) = (pattern(vhosts)?, pattern(queues)?);
    let mut groups = BTreeSet::new();
    for vhost in broker.vhosts().list().iter().filter(|vhost| vhosts.matches(vhost.name()).unwrap_or(false)) {
        let matching = vhost
            .queues()
            .into_iter()
            .filter(|queue| queues.matches(&queue.definition.name).unwrap_or(false));
        groups.extend(matching.filter_map(|queue| cluster::group_of(&queue)));
    }
    match strategy {
        "all" => {}
        "even" => {
            let rows = cluster::replicas(broker);
            let others = |group| rows.iter().filter(|row| row.group == group && row.node != node).count();
            groups.retain(|group| others(*group) % 2 == 0);
        }
        _ => {
            return Err(Failure::usage(format!("grow: expected the strategy all or even, got {strategy:?}")));
        }
    }
    Ok(groups)
}

/// Waits until a node votes in these groups, as long as it is on its way there.
fn await_votes(
    broker: &Broker,
    members: &dyn Membership,
    groups: &BTreeSet<u16>,
    node: &str,
) -> Result<(), Failure> {
    let since = Instant::now();
    for &group in groups {
        loop {
            let is_joining = members.is_joining(node);
            let problem = match replica(&cluster::replicas(broker), group, node) {
                Ok(row) if row.state != "learner" && !row.has_failed() => break,
                Err(problem) if !is_joining => return Err(problem),
                _ => format!(
                    "{node} has not caught up with replication group {group} yet: that goes on by itself"
                ),
            };
            if since.elapsed() > PATIENCE {
                return Err(Failure::pending(problem));
            }
            std::thread::sleep(PAUSE);
        }
    }
    Ok(())
}

/// Finds a running node's replica of a group.
fn replica<'a>(rows: &'a [ReplicaRow], group: u16, node: &str) -> Result<&'a ReplicaRow, Failure> {
    match rows.iter().find(|row| row.group == group && row.node == node) {
        Some(row) if row.term.is_some() || row.has_failed() => Ok(row),
        Some(_) => Err(Failure::state(format!("{node} does not answer: start it, or upgrade it"))),
        None => Err(Failure::state(format!(
            "{node} has no replica of replication group {group}, and the cluster places replicas by itself: raise \
             cluster.replicas on all nodes, or the policy key target-group-size, for more of them"
        ))),
    }
}

fn check_has_none(broker: &Broker, node: &str, is_meant: impl Fn(u16) -> bool) -> Result<(), Failure> {
    match cluster::groups_on(broker.services(), node).into_iter().find(|group| is_meant(*group)) {
        None => Ok(()),
        Some(group) => Err(Failure::state(format!(
            "{node} has a replica of replication group {group}, and the cluster places replicas by itself: remove it \
             with decommission or forget_cluster_node, drain it to move its leaders, or lower cluster.replicas"
        ))),
    }
}

fn transfer_leadership(broker: &Broker, group: u16, node: &str) -> Result<(), Failure> {
    let since = Instant::now();
    while since.elapsed() < TRANSFER_TIME {
        let rows = cluster::replicas(broker);
        replica(&rows, group, node)?;
        let leader = rows.iter().filter(|row| row.group == group && row.leads()).max_by_key(|row| row.term);
        if leader.is_some_and(|leader| ask_to_lead(broker, &leader.node, group, node).wait()) {
            return Ok(());
        }
        std::thread::sleep(PAUSE);
    }
    Err(Failure::state(format!(
        "{node} cannot lead replication group {group} now: it must be up to date, not drained and without alarms, and \
         the group needs a leader of this version; see list_replicas"
    )))
}
