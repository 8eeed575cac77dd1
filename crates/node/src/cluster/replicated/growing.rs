//! Adds replication groups, and takes on those that other nodes add.

use std::sync::Arc;

use posthouse_cluster::AddedGroups;
use posthouse_vhosts::replication::groups::Groups;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::cluster::shared::Definitions;

/// Proposes a group unless it is known, without waiting. Queues can have it at once: their definitions are
/// committed after it, and their messages wait as during an election.
pub(super) fn begin(groups: &Groups, definitions: &Definitions, group: u16) {
    let mut proposed = groups.placing.proposed.lock();
    if !groups.added.borrow().contains_key(&group)
        && let Some(broker) = definitions.broker()
        && let Some(membership) = broker.membership()
        && proposed.insert(group)
    {
        prepare(groups, &broker, &[group]);
        definitions.propose_group(group, &membership.founders());
    }
}

/// Lets this node follow these groups. Returns whether it does. The caller has locked the proposed ones.
fn prepare(groups: &Groups, broker: &Arc<Broker>, added: &[u16]) -> bool {
    let Some(shards) = broker.shards.get() else { return false };
    groups.add_followers(added.iter().copied());
    let started = shards.add_groups(broker, groups, added.iter().copied());
    if let Err(problem) = &started {
        broker.fatal(&format!("cannot start the threads of new replication groups: {problem}"));
    }
    started.is_ok()
}

impl Broker {
    /// Takes on the groups that the cluster has added, which include those of earlier calls.
    pub fn add_groups(self: &Arc<Self>, added: AddedGroups) {
        let Some(groups) = self.services().groups().filter(|groups| *groups.added.borrow() != added) else {
            return;
        };
        let _one_at_a_time = groups.placing.proposed.lock();
        // First, because a replica reports its role to its shard.
        if prepare(groups, self, &Vec::from_iter(added.keys().copied())) {
            groups.add(added);
        }
    }

    /// Follows the groups that [`Self::add_groups`] has taken on.
    pub fn added_groups(&self) -> watch::Receiver<AddedGroups> {
        let none = || watch::Sender::default().subscribe();
        self.services().groups().map_or_else(none, |groups| groups.added.subscribe())
    }
}
