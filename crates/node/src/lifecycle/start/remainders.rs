//! Restores the queues that replicated ones have replaced, as long as they have messages to hand over.

use std::collections::HashSet;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;
use crate::cluster::converting::Former;
use crate::cluster::shared::conversions::Conversion;
use crate::lifecycle::start::StartError;
use crate::lifecycle::start::restore::{Found, restore_queue};

/// Restores the queue that a conversion has replaced, unless this node is done with it.
pub(super) fn restore(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    conversion: &Conversion,
    found: &mut Found,
) -> Result<Option<Former>, StartError> {
    let (is_filling, mut former) = (conversion.filler(&broker.nodes()).is_some(), None);
    let last = conversion.former().map(|(id, ..)| id);
    // Each passes its messages on to the next one that is restored.
    for (id, definition, setup) in conversion.predecessors() {
        let has_messages = found.get(&id).into_iter().flatten().any(|backlog| backlog.state.live() > 0);
        if has_messages || is_filling && last == Some(id) {
            let backlogs = found.remove(&id).unwrap_or_default();
            let queue = restore_queue(broker, vhost, id, (definition, setup), backlogs, former)?;
            former = Some(Former { queue, is_resumed: true });
        }
    }
    Ok(former)
}

/// Whether this node was deleting the queue while another one converted it.
pub(super) fn was_deleted(conversion: &Conversion, deleted: &HashSet<QueueId>) -> bool {
    conversion.former().is_some_and(|(id, ..)| deleted.contains(&id))
}
