//! Discards messages of queues that no definition names.
//!
//! After a crash there may be some: a deletion was stored before the queue's last messages were gone, or messages were
//! synced before the declaration of their queue, which was not confirmed then. After an orderly stop there are none
//! unless the definitions are not those that belong to the messages, such as an older copy.

use std::collections::BTreeMap;

use posthouse_storage::engine::{RecoveredQueue, Storage};
use posthouse_vhosts::replication::groups::Groups;
use tracing::warn;

use crate::lifecycle::start::{StartError, UndefinedQueues};

/// Limit of queues that are logged one by one; the total covers the rest.
const NAMED: usize = 20;

/// Discards recovered queues that the metadata does not know, with all of their backlogs, and logs the loss.
///
/// # Errors
/// [`StartError::Undefined`] when they have messages though the last stop was orderly, unless the policy is to discard
/// them.
pub(super) fn discard(
    storage: &Storage,
    groups: Option<&Groups>,
    orphans: Vec<RecoveredQueue>,
    clean: bool,
    policy: UndefinedQueues,
) -> Result<(), StartError> {
    let mut with_messages = BTreeMap::new();
    for backlog in orphans.iter().filter(|backlog| backlog.state.live() > 0) {
        *with_messages.entry(backlog.id.without_backlog()).or_insert(0) += backlog.state.live();
    }
    let (queues, messages) = (with_messages.len(), with_messages.values().sum());
    if clean && queues > 0 && policy == UndefinedQueues::Refuse {
        return Err(StartError::Undefined { dir: storage.path().display().to_string(), queues, messages });
    }
    for (queue, messages) in with_messages.iter().take(NAMED) {
        warn!(%queue, messages, "deleting messages of an undefined queue");
    }
    if queues > 0 {
        warn!(queues, messages, "deleting messages of undefined queues");
    }
    for queue in &orphans {
        storage.messages.discard(queue);
    }
    if let Some(groups) = groups.filter(|_| !orphans.is_empty()) {
        groups.delete_undefined(orphans.iter().map(|queue| queue.id), storage.messages.wal().appended());
    }
    Ok(())
}
