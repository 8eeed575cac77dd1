//! Reports unreadable messages of replicated queues to their groups, which replace this node's replica.

use std::fmt::Display;

use super::groups::Groups;
use crate::queue::handle::QueueHandle;

impl Groups {
    /// Reports damaged messages of a queue. Returns whether other nodes may have them, so that their block must stay.
    pub(crate) fn replace_damaged(&self, queue: &QueueHandle, problem: &dyn Display) -> bool {
        let Some(group) = queue.definition.replication_group().filter(|_| self.are_shared()) else {
            return false;
        };
        // Before the replicas have started, it is for the next read to report them.
        self.shared_replicas()
            .is_none_or(|replicas| replicas.replace_damaged(group.get(), &queue.definition.name, problem))
    }

    /// Reports the messages that were missing at the start. The replicas must have started.
    pub(super) fn replace_incomplete(&self) {
        let Some(replicas) = self.shared_replicas() else { return };
        for (group, queue) in self.joining.take_incomplete() {
            replicas.replace_damaged(group.get(), &queue, &"a file is missing or too short");
        }
    }
}
