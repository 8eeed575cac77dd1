//! Moves replicas between nodes, and queues between replication groups.

use std::sync::Arc;

use posthouse_admin::decommission::decommission;
use posthouse_admin::losses::{self, Loss};
use posthouse_node::broker::Broker;
use posthouse_upkeep::balancing::{listing, operations};
use posthouse_upkeep::moves;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Shared, dry_run, root, rows};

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
        Command::Decommission { node, dry_run } => rows(decommission(broker, &node, dry_run)?),
        Command::MoveQueue { vhost, queue, group, force } => {
            let [before, after] = moves::begin(broker, &vhost, &queue, group_number(group)?, force)?;
            json!({"replicas_before": before, "replicas": after})
        }
        Command::ListMoves {} => rows(listing::list(broker)),
        Command::CancelMove { vhost, id } => match id.strip_prefix(listing::QUEUE_PREFIX) {
            Some(queue) => moves::cancel(broker, &vhost, queue)?.into(),
            None => operations::cancel(broker, &id)?.into(),
        },
    })
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::MoveQueue { vhost, queue, group, force } => {
            let outlook = moves::rehearse(broker, &vhost, &queue, group_number(group)?, force)?;
            let ([before, after], of) = (outlook.replicas, losses::named("queue", &queue, &vhost));
            let mut losses = vec![Loss::new(before.saturating_sub(after) as u64, "replicas", &of)];
            losses.extend(
                outlook.may_lose_messages.then(|| Loss::uncounted("messages that the leader lacks", of)),
            );
            losses
        }
        Command::CancelMove { vhost, id } => {
            let mut rows = listing::list(broker);
            rows.retain(|row| {
                row.id == id && (!id.starts_with(listing::QUEUE_PREFIX) || row.vhost.as_ref() == Some(&vhost))
            });
            if rows.is_empty() {
                return Err(Failure::state(format!(
                    "expected the id of a move that list_moves shows, got '{id}'"
                )));
            }
            let copied = rows.iter().filter_map(|row| row.bytes?.checked_sub(row.bytes_left?)).sum();
            vec![
                Loss::new(rows.len() as u64, "unfinished moves", &id),
                Loss::new(copied, "bytes of unfinished copies", &id),
            ]
        }
        _ => return Err(dry_run::missing()),
    })
}

fn group_number(group: i64) -> Result<u16, Failure> {
    group
        .try_into()
        .map_err(|_| Failure::usage(format!("--group: expected a replication group, got {group}")))
}
