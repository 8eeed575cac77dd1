//! Decommissions a node, and adds to the plan which messages end with the node's connections.

use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_upkeep::balancing::listing::MoveRow;
use posthouse_upkeep::balancing::operations;

use crate::Result;
use crate::losses::{Loss, clients};

/// How many losses the plan names.
const NAMED_MAX: usize = 10;

/// Begins to empty and remove a running node, unless it is a dry run. Returns the moves.
///
/// # Errors
/// Something that the node has cannot move.
pub fn decommission(broker: &Arc<Broker>, node: &str, is_dry_run: bool) -> Result<Vec<MoveRow>> {
    let unknown = |_| vec![Loss::uncounted("messages", "their exclusive and auto-delete queues")];
    let mut losses = clients::drain(broker, node).unwrap_or_else(unknown);
    losses.retain(|loss| {
        !loss.is_nothing() && ["messages", "letters"].iter().any(|word| loss.what.contains(word))
    });
    let describe = |Loss { count, what, of }: &Loss| match count {
        Some(count) => format!("{count} {what} of {of}"),
        None => format!("any {what} of {of}"),
    };
    let named = Vec::from_iter(losses.iter().take(NAMED_MAX).map(describe)).join(", ");
    let more = if losses.len() > NAMED_MAX { ", and more, which drain --dry-run lists" } else { "" };
    let notice = (!losses.is_empty()).then(|| format!("closing its connections deletes {named}{more}"));
    operations::decommission(broker, node, is_dry_run, notice)
}
