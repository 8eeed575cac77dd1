//! Adds replication groups, and takes on those that other nodes add.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_cluster::AddedGroups;
use tokio::sync::watch;

use super::groups::Groups;
use crate::broker::Broker;
use crate::cluster::shared::Definitions;

impl Groups {
    /// Proposes a group unless it is known, without waiting. Queues can have it at once: their definitions are
    /// committed after it, and their messages wait as during an election.
    pub(super) fn begin(&self, definitions: &Definitions, group: u16) {
        let mut proposed = self.placing.proposed.lock();
        if !self.added.borrow().contains_key(&group)
            && let Some(broker) = definitions.broker()
            && let Some(membership) = broker.membership()
            && proposed.insert(group)
        {
            self.prepare(&broker, &[group]);
            definitions.propose_group(group, &membership.founders());
        }
    }

    /// All groups, with those that this node has proposed.
    pub(super) fn begun(&self) -> BTreeSet<u16> {
        &self.all() | &self.placing.proposed.lock()
    }

    /// Lets this node follow these groups. Returns whether it does. The caller has locked the proposed ones.
    fn prepare(&self, broker: &Arc<Broker>, groups: &[u16]) -> bool {
        let Some(shards) = broker.shards.get() else { return false };
        self.gates.lock().add_followers(groups.iter().copied());
        let started = shards.add_groups(broker, self, groups.iter().copied());
        if let Err(problem) = &started {
            broker.fatal(&format!("cannot start the threads of new replication groups: {problem}"));
        }
        started.is_ok()
    }

    /// Takes on the groups that the cluster has added. Their replicas start, and new queues get them.
    pub(crate) fn add(&self, added: AddedGroups) {
        self.gates.lock().add_followers(added.keys().copied());
        self.added.send_replace(added);
    }
}

impl Broker {
    /// Takes on the groups that the cluster has added, which include those of earlier calls.
    pub fn add_groups(self: &Arc<Self>, added: AddedGroups) {
        let Some(groups) = self.services().groups().filter(|groups| *groups.added.borrow() != added) else {
            return;
        };
        let _one_at_a_time = groups.placing.proposed.lock();
        // First, because a replica reports its role to its shard.
        if groups.prepare(self, &Vec::from_iter(added.keys().copied())) {
            groups.add(added);
        }
    }

    /// Follows the groups that [`Self::add_groups`] has taken on.
    pub fn added_groups(&self) -> watch::Receiver<AddedGroups> {
        let none = || watch::Sender::default().subscribe();
        self.services().groups().map_or_else(none, |groups| groups.added.subscribe())
    }
}
