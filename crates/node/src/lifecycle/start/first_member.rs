//! Gives the quorum queues and streams of a broker that has run alone to replication groups. Only their definitions
//! change: ids, messages and log records stay as they are.

use posthouse_cluster::shared::has_begun;
use posthouse_model::queue_kind::QueueKind;
use posthouse_storage::meta::{MetaStore, MetaTable};
use tracing::info;

use crate::cluster::nodes::Nodes;
use crate::cluster::replicated::groups::Groups;
use crate::definitions::records;
use crate::lifecycle::start::StartError;
use crate::queue::role::QueueRole;

/// Assigns the groups if the definitions are still those of a standalone broker, and returns whether they are. A start
/// that was interrupted does the same again.
pub(super) fn assign_groups(meta: &MetaStore, groups: &Groups, nodes: &Nodes) -> Result<bool, StartError> {
    if !nodes.has_only_first_member() || has_begun(meta)? {
        return Ok(false);
    }
    let mut ops = Vec::new();
    for (key, value) in meta.scan(MetaTable::Queues)? {
        let (id, mut definition, setup) = records::read_queue(&key, &value)?;
        if setup.kind() != QueueKind::Classic
            && !definition.is_in_database()
            && !QueueRole::of(&definition.name).is_local()
        {
            definition.group = Some(groups.of_new_queue(&definition.vhost, &definition.name));
            ops.push(records::put_queue(id, &definition, &setup));
        }
    }
    info!(queues = ops.len(), "replicating the quorum queues and streams of the standalone broker");
    meta.store(ops);
    meta.flush_stored()?;
    Ok(true)
}
