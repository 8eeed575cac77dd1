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
        choose(vhost, name, self.last())
    }

    /// The group of a new stream. Partitions, whose names end in `-` and a number, take the groups in turn.
    pub(crate) fn of_new_stream(&self, vhost: &Name, name: &Name) -> GroupId {
        let partition = name.rsplit_once('-').and_then(|(topic, number)| Some((topic, number.parse().ok()?)));
        match partition {
            Some((topic, number)) => in_turn(choose(vhost, topic, self.last()), number, self.last()),
            None => self.of_new_queue(vhost, name),
        }
    }

    fn last(&self) -> GroupId {
        let last_added = self.added.borrow().keys().next_back().copied().and_then(GroupId::new);
        last_added.unwrap_or(self.last_of_first)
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

fn in_turn(first: GroupId, number: u16, last: GroupId) -> GroupId {
    let place = (u32::from(first.get()) - 1 + u32::from(number)) % u32::from(last.get());
    GroupId::MIN.saturating_add(place as u16)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn twelve_partitions_have_twelve_groups() {
        let groups = Groups::new(GroupId::new(12).unwrap(), [], false);
        for topic in ["orders", "a-7", ""] {
            let name = |number| Name::truncated(&format!("{topic}-{number}"));
            let taken =
                (0..12).map(|number| groups.of_new_stream(&Name::truncated("/"), &name(number)).get());
            assert_eq!(taken.collect::<BTreeSet<_>>(), (1..=12).collect(), "{topic}");
        }
    }
}
