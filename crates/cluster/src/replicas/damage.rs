//! Replicas that should not lead, because they are damaged.
//!
//! One that has [failed](super::healing) votes until the group has removed it, unless it is the last voter. Its
//! [slot](super::slot) then discards it and starts another. One that only cannot read some messages stays, because it
//! may have the only sound copy of others. Its node repairs it. One that lacks messages which another has stays until
//! its node has it replaced.

use std::collections::BTreeSet;

use posthouse_model::sync::Mutex;
use tokio::sync::watch;

use super::Replicas;
use super::replica::Replica;
use crate::consensus::ask_to_leave;
use crate::peers::Peers;

/// The groups whose replicas on this node are damaged.
#[derive(Default)]
pub(super) struct Damaged {
    /// These are to be replaced.
    failed: watch::Sender<BTreeSet<u16>>,
    unreadable: Mutex<BTreeSet<u16>>,
    incomplete: Mutex<BTreeSet<u16>>,
}

impl Damaged {
    pub(super) fn contains(&self, group: u16) -> bool {
        self.failed.borrow().contains(&group)
            || [&self.unreadable, &self.incomplete].iter().any(|groups| groups.lock().contains(&group))
    }

    /// Returns whether the group is new.
    pub(super) fn insert(&self, group: u16) -> bool {
        self.failed.send_if_modified(|groups| groups.insert(group))
    }

    pub(super) fn remove(&self, group: u16) {
        self.failed.send_if_modified(|groups| groups.remove(&group));
    }

    /// Waits until a replica is damaged, and its group has removed it for that reason.
    pub(super) async fn leave_group(&self, replica: &Replica, peers: &Peers) {
        loop {
            // Cannot fail: `self` owns the sender.
            let _ = self.failed.subscribe().wait_for(|groups| groups.contains(&replica.group)).await;
            if is_only_voter(replica) {
                self.remove(replica.group);
            } else if ask_to_leave(peers, replica.group).await {
                return;
            }
        }
    }
}

impl Replicas {
    /// Sets the groups of which this node cannot read some messages. It leads those only while no other node can.
    pub fn set_unreadable(&self, groups: BTreeSet<u16>) {
        *self.context.fitness.damaged.unreadable.lock() = groups;
    }

    /// Sets whether a replica lacks messages that another has. It then leads only while no other node can.
    pub fn set_incomplete(&self, group: u16, is_incomplete: bool) {
        let mut groups = self.context.fitness.damaged.incomplete.lock();
        _ = if is_incomplete { groups.insert(group) } else { groups.remove(&group) };
    }

    /// Whether a replica is about to be discarded and replaced.
    pub fn is_replacing(&self, group: u16) -> bool {
        self.context.fitness.damaged.failed.borrow().contains(&group)
    }

    /// Has a replica replaced as if it had failed.
    pub fn replace(&self, group: u16) {
        self.context.fitness.damaged.insert(group);
    }

    /// Whether a replica of a group runs on this node.
    pub fn runs(&self, group: u16) -> bool {
        self.replica(group).is_some()
    }
}

fn is_only_voter(replica: &Replica) -> bool {
    replica.raft.voter_ids().eq([*replica.raft.node_id()])
}
