//! The first member with data: a broker that has run alone forms a cluster of one, which empty nodes then join.
//!
//! No log has its definitions and messages. So the log of each group begins after an entry that counts as applied and
//! purged, and that made this node the only voter. Every other node lacks that entry, and gets a snapshot.

use std::io;

use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Membership, StoredMembership};

use crate::group::Types;
use crate::link::Identity;
use crate::log::entry::{EntryId, Vote};
use crate::log::log_store::to_log_id;
use crate::membership::node_file::{Cluster, Member, random_cluster_id, random_id};

/// The node number in the ids of a standalone broker's queues. The first member inherits them, as a node inherits the
/// queues of one that it replaces.
pub const STANDALONE: u16 = 0;
/// The number of the first member.
pub const FIRST: u16 = 1;

/// The entry that stands for everything before the cluster.
pub(crate) const BEFORE: EntryId = EntryId { term: 1, index: 1 };

/// The membership of each group at [`BEFORE`].
pub(crate) fn members(own: u64) -> StoredMembershipOf<Types> {
    StoredMembership::new(Some(to_log_id(BEFORE)), Membership::new_with_defaults(vec![[own].into()], []))
}

/// The vote in each group at [`BEFORE`].
pub(crate) fn vote(own: u64) -> Vote {
    Vote { term: BEFORE.term, replica: own, is_leader: false }
}

/// Returns a new identity for a standalone broker, and the cluster that has only this node. Nothing is stored.
///
/// # Errors
/// The system has no random numbers.
pub fn prepare(name: &str) -> io::Result<(Identity, Cluster)> {
    let identity = Identity { cluster: [0; 16], node: random_id()?, boot: 1, name: name.to_owned() };
    let members = vec![Member { number: FIRST, id: identity.node, name: name.to_owned(), address: None }];
    let former = vec![(STANDALONE, FIRST)];
    Ok((identity, Cluster { id: random_cluster_id()?, members, former, is_as_made: false }))
}

impl Cluster {
    /// Whether its only member is a broker that has run alone before.
    pub fn has_only_first_member(&self) -> bool {
        self.members.len() == 1 && self.former == [(STANDALONE, FIRST)]
    }
}
