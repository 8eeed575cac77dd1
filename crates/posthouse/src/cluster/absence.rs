//! Tells the broker which nodes are out of the cluster's reach, for the lifetimes of queues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::lasting;
use posthouse_node::cluster::absence::Reachability;
use posthouse_vhosts::replication::nodes::NodeNumber;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::members::MembershipManager;

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// No check counts for longer: this node itself may have been paused.
const ELAPSED_MAX: Duration = Duration::from_millis(1500);

/// Checks the other nodes for as long as the broker runs.
pub(super) async fn watch(members: Arc<MembershipManager>) {
    let mut checked_at = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let seen = Reachability {
            unreached: unreached(&members).await,
            elapsed: std::mem::replace(&mut checked_at, Instant::now()).elapsed().min(ELAPSED_MAX),
            has_majority: members.missing_for_majority().is_none(),
            leads: members.group.leader() == Some(members.own()),
        };
        let Some(broker) = members.broker.upgrade() else { return };
        // An error means that the process is ending.
        let _ = spawn_blocking(lasting::work("absences", move || broker.check_absences(&seen))).await;
    }
}

/// Returns the nodes that neither this node reaches, nor one that it reaches.
async fn unreached(members: &MembershipManager) -> Vec<NodeNumber> {
    let connected: BTreeSet<u64> = members.peers.connected().iter().map(|peer| peer.node).collect();
    let mut missing = &members.nodes.ids() - &connected;
    missing.remove(&members.own());
    for other in connected {
        if !missing.is_empty() {
            missing = &missing - &members.peers.reached_by(other, &missing).await.unwrap_or_default();
        }
    }
    let cluster = members.nodes.cluster();
    missing.into_iter().filter_map(|id| cluster.member(id)).map(|member| NodeNumber(member.number)).collect()
}
