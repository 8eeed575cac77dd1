//! Operators' actions on the nodes of a cluster: listing replicas, spreading leaders, and draining a node for
//! maintenance.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_cluster::shared::GROUP as DEFINITIONS;
use posthouse_cluster::{ReplicaStatus, Replicas};
use posthouse_model::errors::BrokerError;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::admin::all_nodes::Inquiry;
use crate::admin::health::Defect;
use crate::admin::relay::{BRIEF_TIME, Command};
use crate::broker::Broker;
use crate::cluster::nodes::{Membership, NodeNumber};
use crate::cluster::replicated::GroupId;
use crate::cluster::replicated::placement::ReplicaNodes;
use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::session::connections::Absence;

/// How long clients may take to close, and other nodes to take over the groups of a drained node.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// The delay between two checks meanwhile.
const PAUSE: Duration = Duration::from_millis(20);
/// How often a drained node looks for messages to hand on.
const HAND_ON_PAUSE: Duration = Duration::from_millis(100);

/// A replica of a replication group. Only group, node, zone and state are known of one that cannot be reached.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaRow {
    /// Its group. That of the definitions, 0, is listed only while the replica has failed.
    pub group: u16,
    /// Its node.
    pub node: String,
    /// The zone of its node.
    pub zone: Option<String>,
    /// As in [`ReplicaStatus::state`]; `noproc` if its node does not run, `unknown` if that does not answer.
    pub state: String,
    /// Rises with each election.
    pub term: Option<u64>,
    /// The last entry in its log.
    pub last_index: Option<u64>,
    /// The last entry that it knows to be committed.
    pub commit_index: Option<u64>,
    /// The last entry that its queues have.
    pub applied_index: Option<u64>,
    /// The last entry that a checkpoint has.
    pub snapshot_index: Option<u64>,
    /// How often it has failed since its node started.
    pub failures: Option<u64>,
    /// Whether it needs a snapshot, or is far behind in the log.
    pub catching_up: Option<bool>,
    /// About how many bytes it has yet to get from its leader or to apply.
    pub bytes_behind: Option<u64>,
}

impl ReplicaRow {
    /// Whether it leads its group.
    pub fn leads(&self) -> bool {
        self.state == "leader"
    }
}

/// This node's replicas, if it shares its groups with other nodes.
pub fn shared_replicas(services: &Services) -> Option<&Replicas> {
    services.groups()?.shared_replicas()
}

/// The zone of a node, if it has one.
pub fn zone_of(membership: Option<&dyn Membership>, node: &str) -> Option<String> {
    membership?.zone_of(node)
}

/// Lists the groups of which a node has a replica, as this node knows without asking it.
pub fn groups_on(services: &Services, node: &str) -> Vec<u16> {
    let Some(groups) = services.groups() else { return Vec::new() };
    let has_replica = |group: &u16| {
        let ReplicaNodes { voters, learners, .. } = groups.nodes_of(*group);
        voters.iter().chain(&learners).any(|member| member == node)
    };
    groups.all().into_iter().filter(has_replica).collect()
}

/// Lists this node's replicas by group; a broker without a cluster has none.
pub fn own_replicas(broker: &Broker) -> Vec<ReplicaRow> {
    let zone = zone_of(broker.membership(), &broker.settings().node_name);
    let row = |status: ReplicaStatus| {
        let known = |value| (status.state != ReplicaStatus::FAILED).then_some(value);
        // A leader learns of its successor only from other nodes.
        let is_deposed = status.state == "leader"
            && broker.minority().is_some()
            && !broker.reaches_majority_of(status.group);
        ReplicaRow {
            group: status.group,
            node: broker.settings().node_name.clone(),
            zone: zone.clone(),
            state: if is_deposed { "candidate" } else { status.state }.to_owned(),
            term: known(status.term),
            last_index: known(status.last_index),
            commit_index: known(status.commit_index),
            applied_index: known(status.applied_index),
            snapshot_index: known(status.snapshot_index),
            failures: (status.group != DEFINITIONS).then_some(status.failures),
            catching_up: (status.state != ReplicaStatus::FAILED).then_some(status.lag.is_catching_up),
            bytes_behind: status.lag.bytes,
        }
    };
    own_statuses(broker).map(row).collect()
}

fn own_statuses(broker: &Broker) -> impl Iterator<Item = ReplicaStatus> {
    let failed =
        ReplicaStatus { group: DEFINITIONS, state: ReplicaStatus::FAILED, ..ReplicaStatus::default() };
    let of_definitions =
        broker.membership().is_some_and(Membership::have_definitions_failed).then_some(failed);
    of_definitions
        .into_iter()
        .chain(shared_replicas(broker.services()).into_iter().flat_map(Replicas::status))
}

/// Lists the groups whose replicas on this node have failed, and do not run again yet.
pub fn failed_groups(broker: &Broker) -> Vec<u16> {
    own_statuses(broker)
        .filter(|status| status.state == ReplicaStatus::FAILED)
        .map(|status| status.group)
        .collect()
}

/// Describes the replicas on this node that are far behind, if there are any.
pub(super) fn lag_defect(broker: &Broker) -> Option<Defect> {
    let behind: Vec<_> = own_statuses(broker).filter(|status| status.lag.is_catching_up).collect();
    let missing = behind.iter().map(|status| status.lag.missing_space).max()?;
    let groups = behind.iter().map(|status| status.group.to_string()).collect::<Vec<_>>().join(", ");
    let outlook = match (missing, behind.iter().map(|status| status.lag.bytes).sum::<Option<u64>>()) {
        (1.., _) => format!("cannot catch up without at least {missing} more bytes of disk space"),
        (0, Some(bytes)) => format!("are catching up, and {bytes} bytes behind"),
        (0, None) => "are catching up".to_owned(),
    };
    // Its clients are served by the leaders meanwhile.
    Some(Defect {
        reason: format!("replicas on this node {outlook} (groups: {groups})"),
        is_unready: missing > 0,
    })
}

/// Whether replicas on this node have lost records of their logs, and wait for their groups.
pub fn has_lost_replicas(broker: &Broker) -> bool {
    broker.services().groups().is_some_and(|groups| groups.joining.has_lost_replicas())
}

/// Whether replicas on this node were lost or discarded, and do not vote again yet.
pub(super) fn is_rebuilding(broker: &Broker) -> bool {
    has_lost_replicas(broker) || shared_replicas(broker.services()).is_some_and(Replicas::is_rebuilding)
}

/// Why the consumers of a recovered group are disconnected: their acknowledgements could remove other messages.
pub(crate) fn closed_by_recovery() -> BrokerError {
    BrokerError::ClosedByOperator("a queue was recovered after the loss of most of its replicas".to_owned())
}

/// Asks another node for [`own_replicas`].
#[derive(Serialize, Deserialize)]
pub(super) struct ListReplicas;

impl Command for ListReplicas {
    const NAME: &str = "replicas";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = Vec<ReplicaRow>;
}

/// Lists the replicas of all nodes, by group and node. Blocks while the other nodes are asked.
pub fn replicas(broker: &Broker) -> Vec<ReplicaRow> {
    let mut rows = own_replicas(broker);
    let mut silent_nodes = broker.other_names();
    for (node, more) in Inquiry::of_others(broker, &ListReplicas).answers() {
        silent_nodes.retain(|other| *other != node);
        rows.extend(more);
    }
    for node in &silent_nodes {
        let state = if broker.is_online(node) { "unknown" } else { "noproc" };
        let (zone, state) = (zone_of(broker.membership(), node), state.to_owned());
        let silent = ReplicaRow { node: node.to_string(), zone, state, ..ReplicaRow::default() };
        let groups = groups_on(broker.services(), node);
        rows.extend(groups.into_iter().map(|group| ReplicaRow { group, ..silent.clone() }));
    }
    rows.sort_by(|a, b| (a.group, &a.node).cmp(&(b.group, &b.node)));
    rows
}

/// The nodes that have a queue, as this node knows without asking them.
#[derive(Debug)]
pub struct QueueReplicas {
    /// The node that leads the queue; empty during an election.
    pub leader: String,
    /// The nodes that have a replica. A queue that is not replicated has one, on its own node.
    pub members: Vec<String>,
    /// The reachable ones among them.
    pub online: Vec<String>,
    group: Option<GroupId>,
}

/// Returns the nodes that have a queue.
pub fn replicas_of(broker: &Broker, queue: &QueueHandle) -> QueueReplicas {
    let own = &broker.settings().node_name;
    let home = broker.vhost(&queue.definition.vhost).ok().and_then(|vhost| vhost.home_elsewhere(queue.id));
    let leader = home.map_or_else(|| own.clone(), |home| home.to_string());
    let group = queue.definition.replication_group().zip(broker.services().groups());
    let Some((shard, (group, groups))) = broker.replicated_shard_of(queue).zip(group) else {
        let members = vec![leader.clone()];
        return QueueReplicas { leader, online: members.clone(), members, group: None };
    };
    let ReplicaNodes { voters: mut members, learners, .. } = groups.nodes_of(group.get());
    members.extend(learners);
    let connected = shard.connected();
    let online = members.iter().filter(|node| *node == own || connected.contains(node)).cloned().collect();
    QueueReplicas { leader, members, online, group: Some(group) }
}

impl QueueReplicas {
    /// Lists the replicas with their progress. Blocks while the other nodes are asked.
    pub fn rows(self, broker: &Broker) -> Vec<ReplicaRow> {
        let Some(group) = self.group else {
            let (node, state) = (self.leader, "leader".to_owned());
            return vec![ReplicaRow { node, state, term: Some(1), ..ReplicaRow::default() }];
        };
        replicas(broker).into_iter().filter(|row| row.group == group.get()).collect()
    }
}

/// Moves each group to its preferred leader now, which the nodes otherwise do after a calm half minute. Returns how
/// many groups have another leader.
pub fn rebalance(broker: &Broker) -> u64 {
    let of_others = Inquiry::of_others(broker, &Rebalance).answers().into_iter().map(|(_, groups)| groups);
    of_others.sum::<u64>() + rebalance_here(broker.services())
}

/// Asks another node for [`rebalance_here`].
#[derive(Serialize, Deserialize)]
pub(super) struct Rebalance;

impl Command for Rebalance {
    const NAME: &str = "rebalance";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = u64;
}

/// Does the part of [`rebalance`] that concerns the groups which this node leads.
pub(crate) fn rebalance_here(services: &Services) -> u64 {
    shared_replicas(services).map_or(0, |replicas| replicas.rebalance() as u64)
}

/// The replication group of a queue, if it has one.
pub fn group_of(queue: &QueueHandle) -> Option<u16> {
    queue.definition.replication_group().map(GroupId::get)
}

/// Asks a group's `leader` to hand it over to `node`. Returns true once `node` is that leader: it then keeps the group
/// until [`rebalance`] or the next election. Blocks briefly.
pub fn ask_to_lead(broker: &Broker, leader: &str, group: u16, node: &str) -> bool {
    if leader == broker.settings().node_name {
        return let_lead(broker.services(), group, node);
    }
    broker.call(leader, &Lead { group, node: node.to_owned() }).wait() == Ok(true)
}

/// Asks another node for [`let_lead`].
#[derive(Serialize, Deserialize)]
pub(super) struct Lead {
    pub(super) group: u16,
    pub(super) node: String,
}

impl Command for Lead {
    const NAME: &str = "lead";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = bool;
}

/// Does the leader's part of [`ask_to_lead`].
pub(crate) fn let_lead(services: &Services, group: u16, node: &str) -> bool {
    let node = services.groups().and_then(|groups| groups.placing.id_of(node));
    shared_replicas(services).zip(node).is_some_and(|(replicas, node)| replicas.let_lead(group, node))
}

/// A drained node is still needed.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// It leads so many groups.
    #[error(
        "this node serves no clients, but still leads {0} replication groups: no other node is up to date and \
         not drained"
    )]
    StillLeads(usize),
    /// It has so many messages that have not reached their queues.
    #[error(
        "this node serves no clients, but still has {0} scheduled or buffered messages that would be lost with \
         it: repeat the command when the other nodes can take them"
    )]
    StillHolds(u64),
}

/// Puts the node into maintenance until [`revive`] or its next start: its listeners refuse clients, its connections are
/// closed, and other nodes lead its groups and have its scheduled and buffered messages. Its replicas keep voting.
/// Returns the number of closed connections.
///
/// # Errors
/// No other node could take over in time. The node stays drained, and hands over when one can.
pub fn drain(broker: &Arc<Broker>) -> Result<usize, DrainError> {
    if set_drained(broker, true) && broker.is_in_cluster() {
        begin_handing_on(broker);
    }
    let (connections, began) = (broker.connections(), Instant::now());
    let mut open: Vec<u64> = connections.list().iter().map(|info| info.id).collect();
    let closed = connections.close(|_| true, &BrokerError::Drained);
    let wait_until = |is_done: &mut dyn FnMut() -> bool| {
        while !is_done() && began.elapsed() <= DRAIN_TIME {
            std::thread::sleep(PAUSE);
        }
    };
    wait_until(&mut || {
        open.retain(|id| connections.contains(*id));
        open.is_empty()
    });
    let Some(shards) = broker.shards.get().filter(|_| broker.is_in_cluster()) else { return Ok(closed) };
    let led = || own_statuses(broker).filter(|status| status.state == "leader").count();
    let held = || {
        let schedules = broker.vhosts().list().into_iter().filter_map(|vhost| vhost.schedule());
        schedules.map(|schedule| schedule.messages()).sum::<u64>() + shards.count_buffered(broker.vhosts())
    };
    wait_until(&mut || led() == 0 && held() == 0);
    match (led(), held()) {
        (0, 0) => Ok(closed),
        (0, held) => Err(DrainError::StillHolds(held)),
        (led, _) => Err(DrainError::StillLeads(led)),
    }
}

/// Hands on scheduled and buffered messages for as long as the node is drained: its HTTP API and the dead letters of
/// its queues bring new ones.
fn begin_handing_on(broker: &Arc<Broker>) {
    let theirs = Arc::downgrade(broker);
    let started = broker.workers().spawn("drain", move |stopping| {
        while stopping.pause(HAND_ON_PAUSE)
            && let Some(broker) = theirs.upgrade().filter(|broker| broker.connections().is_drained())
        {
            hand_on(&broker);
        }
    });
    if let Err(problem) = started {
        warn!(%problem, "scheduled and buffered messages stay on this node: cannot start a thread");
    }
}

fn hand_on(broker: &Broker) {
    if let Some(shards) = broker.shards.get().filter(|shards| shards.count_buffered(broker.vhosts()) > 0) {
        shards.hand_on_buffers(
            broker.call_others(&FindHeir).wait().into_iter().flatten().map(NodeNumber).collect(),
        );
    }
    for vhost in broker.vhosts().list() {
        if let Some(own) = vhost.schedule().filter(|own| own.messages() > 0)
            && let Ok(Some(shared)) = broker.shared_schedule_of(&vhost)
        {
            own.hand_on(broker.mover(), &shared);
        }
    }
}

/// Returns the number of a node, unless it is drained too, and would hand the messages back.
#[derive(Serialize, Deserialize)]
pub(super) struct FindHeir;

impl Command for FindHeir {
    const NAME: &str = "find_heir";
    const IS_BULKY: bool = false;
    type Output = Option<u16>;
}

/// Ends the maintenance: the node accepts clients again, and takes back its share of the groups.
pub fn revive(broker: &Broker) {
    if set_drained(broker, false) {
        rebalance(broker);
    }
}

/// Returns whether the state has changed.
fn set_drained(broker: &Broker, is_drained: bool) -> bool {
    // A drain and a revive at the same moment must not leave listeners and replicas in different states.
    let _turn = broker.lock_changes();
    shared_replicas(broker.services()).inspect(|replicas| replicas.set_drained(is_drained));
    let has_changed = broker.connections().set_absent(Absence::Maintenance, is_drained);
    match (has_changed, is_drained) {
        (true, true) => info!("node drained: clients are refused until it is revived"),
        (true, false) => info!("node revived: clients are accepted"),
        (false, _) => {}
    }
    has_changed
}
