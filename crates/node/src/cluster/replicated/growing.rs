//! Takes on the replication groups that the cluster adds, and chooses the group of a name.

use std::sync::Arc;

use posthouse_cluster::AddedGroups;
use posthouse_model::name::Name;
use tokio::sync::watch;

use super::GroupId;
use super::groups::Groups;
use crate::broker::Broker;
use crate::queue::role::QueueRole;

impl Groups {
    /// The group of a new queue. Nodes that declare it at the same time choose the same one, unless the cluster is
    /// adding groups just then. MQTT session queues share one group, so that a message enters all of them in one step,
    /// together with its mark.
    pub(crate) fn of_new_queue(&self, vhost: &Name, name: &Name) -> GroupId {
        if QueueRole::of(name).is_cluster_wide() {
            return self.of_name(vhost, "");
        }
        let last_added = self.added.borrow().keys().next_back().copied().and_then(GroupId::new);
        choose(vhost, name, last_added.unwrap_or(self.last_of_first))
    }

    /// A group for a name that stays the same when the cluster adds groups.
    pub(crate) fn of_name(&self, vhost: &str, name: &str) -> GroupId {
        choose(vhost, name, self.last_of_first)
    }

    /// Takes on the groups that the cluster has added. Their replicas start, and new queues get them.
    pub(crate) fn add(&self, added: AddedGroups) {
        self.gates.lock().add_followers(added.keys().copied());
        self.added.send_replace(added);
    }
}

fn choose(vhost: &str, name: &str, last: GroupId) -> GroupId {
    let bytes = vhost.bytes().chain(name.bytes());
    let hash = bytes.fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    GroupId::MIN.saturating_add((hash % u32::from(last.get())) as u16)
}

impl Broker {
    /// Takes on the groups that the cluster has added, which include those of earlier calls.
    pub fn add_groups(self: &Arc<Self>, added: AddedGroups) {
        let Some((groups, shards)) = self.services().groups().zip(self.shards.get()) else { return };
        if *groups.added.borrow() == added {
            return;
        }
        // First, because a replica reports its role to its shard.
        match shards.add_groups(self, groups, added.keys().copied()) {
            Ok(()) => groups.add(added),
            Err(problem) => {
                self.fatal(&format!("cannot start the threads of new replication groups: {problem}"))
            }
        }
    }

    /// Follows the groups that [`Self::add_groups`] has taken on.
    pub fn added_groups(&self) -> watch::Receiver<AddedGroups> {
        let none = || watch::Sender::default().subscribe();
        self.services().groups().map_or_else(none, |groups| groups.added.subscribe())
    }
}
