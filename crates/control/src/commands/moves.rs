//! Moves replicas between nodes, and queues between replication groups.

use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_node::cluster::balancing::{listing, operations};
use posthouse_node::cluster::moves;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, root, rows};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    RebalanceData {
        #[serde(default)]
        dry_run: bool,
    },
    Decommission {
        node: String,
        #[serde(default)]
        dry_run: bool,
    },
    MoveQueue {
        #[serde(default = "root")]
        vhost: String,
        queue: String,
        group: i64,
        #[serde(default)]
        force: bool,
    },
    ListMoves {},
    CancelMove {
        #[serde(default = "root")]
        vhost: String,
        id: String,
    },
}

/// Runs a command.
pub(super) fn run(broker: &Arc<Broker>, command: Command) -> Result<Value, Failure> {
    Ok(match command {
        Command::RebalanceData { dry_run } => rows(operations::rebalance(broker, dry_run)?),
        Command::Decommission { node, dry_run } => rows(operations::decommission(broker, &node, dry_run)?),
        Command::MoveQueue { vhost, queue, group, force } => {
            let unknown = |_| Failure::usage(format!("--group: expected a replication group, got {group}"));
            let [before, after] =
                moves::begin(broker, &vhost, &queue, group.try_into().map_err(unknown)?, force)?;
            json!({"replicas_before": before, "replicas": after})
        }
        Command::ListMoves {} => rows(listing::list(broker)),
        Command::CancelMove { vhost, id } => match id.strip_prefix(listing::QUEUE_PREFIX) {
            Some(queue) => moves::cancel(broker, &vhost, queue)?.into(),
            None => operations::cancel(broker, &id)?.into(),
        },
    })
}
