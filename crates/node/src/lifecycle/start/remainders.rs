//! Restores the queues that replicated ones have replaced, as long as they have messages to hand over.

use std::collections::HashSet;
use std::sync::Arc;

use posthouse_model::ids::QueueId;

use crate::broker::Broker;
use crate::cluster::converting::Former;
use crate::cluster::shared::conversions::Conversion;
use crate::lifecycle::start::StartError;
use crate::lifecycle::start::restore::{Found, restore_queue};
use crate::vhost::VirtualHost;

/// Restores the queue that a conversion has replaced, unless this node is done with it.
pub(super) fn restore(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    conversion: &Conversion,
    found: &mut Found,
) -> Result<Option<Former>, StartError> {
    let Some((id, definition, setup)) = conversion.former() else { return Ok(None) };
    let has_messages = found.get(&id).into_iter().flatten().any(|backlog| backlog.state.live() > 0);
    if !has_messages && conversion.filler(&broker.nodes()).is_none() {
        return Ok(None);
    }
    let backlogs = found.remove(&id).unwrap_or_default();
    let queue = restore_queue(broker, vhost, id, (definition, setup), backlogs, None)?;
    Ok(Some(Former { queue, is_resumed: true }))
}

/// Whether this node was deleting the queue while another one converted it.
pub(super) fn was_deleted(conversion: &Conversion, deleted: &HashSet<QueueId>) -> bool {
    conversion.former().is_some_and(|(id, ..)| deleted.contains(&id))
}
