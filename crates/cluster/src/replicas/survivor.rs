//! Prepares the replicas of a [sole survivor](crate::membership::survivor).

use tracing::warn;

use super::stored_members::Stored;
use super::{Members, Replicas, ReplicasError};
use crate::log::logs::Logs;
use crate::membership::{first_member, survivor};

impl Replicas {
    /// Makes this node the only voter of each group, before its replicas start. Blocks until that is durable. May be
    /// repeated until another node has joined.
    ///
    /// # Errors
    /// The disk failed.
    pub fn continue_alone(
        logs: &Logs,
        groups: impl IntoIterator<Item = u16>,
        members: &Members,
    ) -> Result<(), ReplicasError> {
        for group in groups {
            make_only_voter(logs, group, members, 0)?;
        }
        Ok(logs.sync()?)
    }
}

/// Makes this node the only voter of a group whose replica does not run, in a term after `term` and all that it knows.
pub(super) fn make_only_voter(
    logs: &Logs,
    group: u16,
    members: &Members,
    term: u32,
) -> Result<(), ReplicasError> {
    match logs.log(group).map(|log| log.with(|log| log.last())) {
        Ok(Some(_)) => {}
        Ok(None) => {
            warn!(group, "messages lost: this node has no replica of the group, so its queues are empty");
            begin_log(logs, group, members)?;
        }
        Err(lost) => {
            warn!(%lost, "messages may be lost: the group continues from before the damage");
            begin_log(logs, group, members)?;
        }
    }
    let log = logs.log(group)?;
    let (last, voted) = log.with(|log| (log.last(), log.vote()));
    let terms = [voted.map(|vote| vote.term), logs.fence(group).map(|fence| fence.term)];
    let term = terms.into_iter().flatten().fold(term, u32::max);
    let (vote, entry) = survivor::only_voter(members.peers.identity().node, last, term);
    log.set_vote(vote);
    log.append([entry]).map(drop).map_err(ReplicasError::of(group))
}

/// Replaces a log that cannot be continued by one like that of a [first member](first_member): the queues keep what
/// they have, and other nodes get a snapshot of it.
fn begin_log(logs: &Logs, group: u16, Members { peers, store, .. }: &Members) -> Result<(), ReplicasError> {
    let own = peers.identity().node;
    Stored::new(store.clone(), group).begin_alone(own)?;
    store.flush_stored()?;
    logs.remove(group)?;
    // Recovery would purge a log that ends before the snapshot in the checkpoint.
    let before = logs.copied(group).unwrap_or(first_member::BEFORE).max(first_member::BEFORE);
    Ok(logs.begin_after(&[group], before, first_member::vote(own))?)
}
