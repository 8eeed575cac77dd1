//! Replicas with messages that cannot be read. Such a replica hands over the leadership, and votes until the group has
//! removed it. Its [slot](super::slot) then discards it and starts another, which gets the messages from the leader.
//!
//! The last voter is never removed, so it alone gives up messages. Nothing of this is stored: the unreadable blocks
//! stay in their queues, and are found again after a restart.

use std::collections::BTreeSet;
use std::fmt::Display;

use tokio::sync::watch;
use tracing::error;

use super::Replicas;
use super::replica::Replica;
use crate::consensus::ask_to_leave;
use crate::peers::Peers;

/// The groups whose replicas on this node are to be replaced.
#[derive(Default)]
pub(super) struct Damaged(watch::Sender<BTreeSet<u16>>);

impl Damaged {
    pub(super) fn contains(&self, group: u16) -> bool {
        self.0.borrow().contains(&group)
    }

    /// Returns whether the group is new.
    pub(super) fn insert(&self, group: u16) -> bool {
        self.0.send_if_modified(|groups| groups.insert(group))
    }

    pub(super) fn remove(&self, group: u16) {
        self.0.send_if_modified(|groups| groups.remove(&group));
    }

    /// Waits until a replica is damaged, and its group has removed it for that reason.
    pub(super) async fn leave_group(&self, replica: &Replica, peers: &Peers) {
        loop {
            // Cannot fail: `self` owns the sender.
            let _ = self.0.subscribe().wait_for(|groups| groups.contains(&replica.group)).await;
            if is_only_voter(replica) {
                self.remove(replica.group);
            } else if ask_to_leave(peers, replica.group).await {
                return;
            }
        }
    }
}

impl Replicas {
    /// Has this node's replica of a group replaced, because messages of a queue are damaged. The caller must keep their
    /// block. Returns false if no other replica can supply them. Does not block.
    pub fn replace_damaged(&self, group: u16, queue: &str, problem: &dyn Display) -> bool {
        if self.replica(group).is_some_and(|replica| is_only_voter(&replica)) {
            return false;
        }
        if self.context.fitness.damaged.insert(group) {
            error!(group, queue, %problem, "replica has a damaged segment: replacing it by a copy from another node");
        }
        true
    }
}

fn is_only_voter(replica: &Replica) -> bool {
    replica.raft.voter_ids().eq([*replica.raft.node_id()])
}
