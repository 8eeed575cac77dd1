//! Lets the cluster grow to as many replication groups as this node's `cluster.groups` asks for.

use std::sync::Arc;
use std::time::Duration;

use posthouse_cluster::peers::ONE_PATH;
use posthouse_model::lasting;
use posthouse_node::cluster::nodes::Membership;
use posthouse_node::cluster::shared::members::MemberState;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::members::MembershipManager;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

impl MembershipManager {
    /// Adds groups until the cluster has `count`. If that is not possible yet, it is done later.
    pub(super) fn grow_groups(self: &Arc<Self>, count: u16) {
        let Err(problem) = self.add_missing_groups(count) else { return };
        warn!(problem, "cluster.groups has no effect yet");
        let members = self.clone();
        self.runtime.spawn(lasting::task("placement", async move {
            loop {
                sleep(PAUSE).await;
                let members = members.clone();
                if !matches!(
                    spawn_blocking(lasting::work("placement", move || members.add_missing_groups(count)))
                        .await,
                    Ok(Err(_))
                ) {
                    return;
                }
            }
        }));
    }

    fn add_missing_groups(&self, count: u16) -> Result<(), String> {
        let missing = self.definitions.missing_groups(count);
        if missing.is_empty() {
            return Ok(());
        }
        if !self.all_speak(ONE_PATH) {
            return Err(
                "a node has an older version, or has not been connected: upgrade and start all nodes"
                    .to_owned(),
            );
        }
        // A node that is joining may be given up, and the groups must begin without it.
        let members = self.members().into_values().filter(|member| member.state == MemberState::Member);
        let founders = members.map(|member| member.id).collect();
        self.definitions.add_groups(missing, &founders).map_err(|problem| problem.to_string())?;
        info!(groups = count, "added replication groups");
        Ok(())
    }

    /// Starts the groups that the cluster has added, and excludes versions that cannot.
    pub(super) fn adopt_groups(&self) {
        let added = self.definitions.added_groups();
        let Some(broker) = self.broker.upgrade().filter(|_| !added.is_empty()) else { return };
        self.peers.require(ONE_PATH);
        if let Err(problem) = self.file.lock().require_added_groups() {
            error!(%problem, "cannot persist cluster membership");
        }
        broker.add_groups(added);
    }
}
