//! `posthouse ctl force_forget_cluster_nodes`: removes lost nodes although replication groups have no majority without
//! them, and has those groups [recovered](posthouse_cluster::Replicas::recover). A group of one needs no force.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_cluster::features::Feature;
use posthouse_cluster::size::is_single;
use posthouse_cluster::{RecoveredGroup, RecoveryError};
use posthouse_node::cluster::replicated::status::shared_replicas;
use posthouse_node::cluster::shared::members::{Member, MemberState};

use super::members::{MembershipManager, Removal};
use super::text;

/// How long a group of one must lack a leader before its replica is looked for. A new group has begun by then.
const LEADERLESS_TIME: Duration = Duration::from_secs(5);

impl MembershipManager {
    /// Restarts the groups of one whose node was removed or replaced, while this node leads the definitions. Their
    /// queues are then empty, like that node's classic queues.
    pub(super) async fn restart_lost_singles(self: Arc<Self>) {
        let mut before = BTreeSet::new();
        loop {
            tokio::time::sleep(LEADERLESS_TIME).await;
            let Some(broker) = self.broker.upgrade() else { return };
            let Some(replicas) = shared_replicas(broker.services()) else { return };
            let groups = self.definitions.added_groups().into_keys();
            let now: BTreeSet<_> = groups.filter(|it| is_single(*it) && !replicas.is_led(*it)).collect();
            let leaderless = &now & &before;
            before = now;
            if leaderless.is_empty() || self.group.leader() != Some(self.own()) {
                continue;
            }
            let members = self.members();
            let [lost, remaining] = [true, false].map(|is_gone| {
                let meant = members.values().filter(|member| (member.state == MemberState::Gone) == is_gone);
                meant.map(|member| member.id).collect::<BTreeSet<_>>()
            });
            // This fails while any member is silent, because that one may have the replica.
            if !lost.is_empty()
                && let Err(problem) =
                    replicas.recover(&remaining, &lost, &|it| leaderless.contains(&it)).await
            {
                tracing::debug!(?problem, "groups of one stay without a leader");
            }
        }
    }

    /// See [`force_forget`](posthouse_node::cluster::nodes::Membership::force_forget).
    pub(super) fn recover_without(&self, names: &[String]) -> Result<Vec<(RecoveredGroup, String)>, String> {
        let broker = self.broker.upgrade().ok_or("the node is stopping")?;
        let replicas = shared_replicas(broker.services()).ok_or("the node is starting")?;
        if let Some(missing) = self.missing_for_majority() {
            return Err(format!(
                "the cluster itself has no majority without {}: start enough of them, or use force_standalone_boot",
                missing.join(", ")
            ));
        }
        let _turn = self.turn.lock();
        self.definitions.catch_up().map_err(text)?;
        let members = self.members();
        // A removed node may be named again, to finish a recovery.
        if let Some(unknown) = names.iter().find(|name| members.values().all(|member| member.name != **name))
        {
            return Err(self.not_in_cluster(unknown));
        }
        let (lost, remaining): (Vec<_>, Vec<_>) = members
            .values()
            .partition(|member| member.state == MemberState::Gone || names.contains(&member.name));
        let runs = |member: &Member| member.id == self.own() || self.peers.protocol(member.id).is_some();
        if let Some(running) = lost.iter().find(|member| runs(member)) {
            return Err(format!("node {} runs: stop it first", running.name));
        }
        if let Some(old) =
            remaining.iter().find(|member| !self.peers.may_have(member.id, Feature::ForcedRecovery))
        {
            return Err(format!("node {} runs an older version: upgrade it first", old.name));
        }
        let ids = |members: &[&Member]| members.iter().map(|member| member.id).collect::<BTreeSet<_>>();
        let (lost_ids, remaining_ids) = (ids(&lost), ids(&remaining));
        let explain = |error| self.explain(error);
        self.runtime.block_on(replicas.check_lost(&remaining_ids, &lost_ids)).map_err(explain)?;
        for member in lost.iter().filter(|member| member.state != MemberState::Gone) {
            tracing::warn!(node = member.name, "removing a lost node by force");
            self.remove_node(&member.name, Removal::Forced)?;
        }
        let recovered =
            self.runtime.block_on(replicas.recover(&remaining_ids, &lost_ids, &|_| true)).map_err(explain)?;
        Ok(recovered.into_iter().map(|group| (group, self.name_of(group.node))).collect())
    }

    fn explain(&self, error: RecoveryError) -> String {
        match error {
            RecoveryError::Silent(node) => format!(
                "node {} does not report on its replicas, which may be the most recent: repeat the command when it \
                 is in service, or name it as lost too",
                self.name_of(node)
            ),
            RecoveryError::Linked(node) => format!(
                "node {} is connected to one of the lost nodes: stop that one, and repeat the command",
                self.name_of(node)
            ),
            RecoveryError::Leaderless(groups) => {
                format!(
                    "the nodes are removed, but the groups {groups:?} have no leader yet: repeat the command"
                )
            }
        }
    }

    fn name_of(&self, node: u64) -> String {
        self.nodes.cluster().member(node).map_or_else(|| format!("{node:016x}"), |member| member.name.clone())
    }
}
