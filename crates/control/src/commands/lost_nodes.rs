//! `force_forget_cluster_nodes`, and the dry runs of the commands that remove nodes which are down.

use std::sync::Arc;

use posthouse_admin::losses::{Loss, lost_nodes};
use posthouse_node::broker::Broker;
use posthouse_vhosts::replication::nodes::{Membership, Removal};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{DRY_RUN, Failure, rows};

const FORCE_FORGET: &str = "force_forget_cluster_nodes";

/// The arguments of `force_forget_cluster_nodes`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForceForget {
    nodes: Vec<String>,
    #[serde(default)]
    without_majority: bool,
}

impl ForceForget {
    /// Removes the nodes, and says from which replica each recovered group continues.
    pub(super) fn run(&self, members: &dyn Membership) -> Result<Value, Failure> {
        let (mut groups, mut lines) = (Vec::new(), Vec::new());
        for (recovered, node) in members.force_forget(self.nodes()?, self.removal()).map_err(refused)? {
            let group = recovered.group;
            lines.push(match recovered.last_index {
                Some(index) => format!("Group {group} continues from entry {index} of {node}."),
                None => format!("Group {group} had no replica left: its queues are empty."),
            });
            groups.push(json!({"group": group, "node": node, "last_index": recovered.last_index}));
        }
        let summary =
            if lines.is_empty() { "No group had to be recovered.".to_owned() } else { lines.join(" ") };
        Ok(json!({"groups": groups, "summary": summary}))
    }

    /// Lists what [`Self::run`] would lose.
    pub(super) fn losses(&self, broker: &Broker) -> Result<Vec<Loss>, Failure> {
        losses(broker, FORCE_FORGET, self.nodes()?, self.removal())
    }

    /// Answers a request to a node that waits for a majority; `None` unless it is this command or its dry run, with
    /// `without_majority`. Only the definitions are recovered, which lets the node finish its start. The answer is then
    /// `{"starting":true}`, and the client must repeat the command.
    pub(crate) fn answer_while_starting(
        broker: Option<Arc<Broker>>,
        request: &Value,
    ) -> Option<Result<Value, Failure>> {
        let is_dry_run = request["command"] == DRY_RUN;
        let request = if is_dry_run { &request["args"] } else { request };
        let command = Self::deserialize(&request["args"]).ok()?;
        (request["command"] == FORCE_FORGET && command.without_majority).then(|| {
            let Some((broker, members)) = broker.as_deref().and_then(|it| Some((it, it.membership()?)))
            else {
                return Err(refused(
                    "this node has not reached another one yet: start the other survivors, or use \
                     force_standalone_boot if there is none",
                ));
            };
            if is_dry_run {
                return command.losses(broker).map(rows);
            }
            members.recover_definitions(command.nodes()?).map_err(refused)?;
            Ok(json!({"starting": true}))
        })
    }

    fn nodes(&self) -> Result<&[String], Failure> {
        match self.nodes.is_empty() {
            true => {
                Err(Failure::usage(format!("{FORCE_FORGET}: expected the names of the lost nodes, got none")))
            }
            false => Ok(&self.nodes),
        }
    }

    fn removal(&self) -> Removal {
        if self.without_majority { Removal::WithoutMajority } else { Removal::Forced }
    }
}

fn refused(reason: impl std::fmt::Display) -> Failure {
    Failure::state(format!("{FORCE_FORGET}: {reason}"))
}

/// Lists what a command would lose by removing these nodes. Fails if the command would be refused.
pub(super) fn losses(
    broker: &Broker,
    command: &str,
    nodes: &[String],
    removal: Removal,
) -> Result<Vec<Loss>, Failure> {
    let failed = |reason: String| Failure::state(format!("{command}: {reason}"));
    let members = broker.membership().ok_or_else(|| Failure::state("this broker is in no cluster"))?;
    let plan = members.plan_removal(nodes, removal).map_err(failed)?;
    lost_nodes::of_removal(broker, &plan).map_err(|error| failed(error.to_string()))
}
