//! Group membership from entries that have been purged from the log. The metadata store persists it in the shared log's
//! table:
//!
//! ```text
//! key:   "members of group " and its number u16, big-endian
//! value: of the entry that says so, term u32 | index u64 | members, as in that entry |
//! ```

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Membership, StoredMembership};
use posthouse_storage::meta::{MetaError, MetaOp, MetaStore, MetaTable};

use super::{Replicas, ReplicasError};
use crate::consensus::{decode_members, encode_members};
use crate::group::Types;
use crate::log::entry::{Entry, EntryId};
use crate::log::log_store::{to_log_id, to_term};
use crate::log::logs::Logs;
use crate::membership::first_member;
use crate::shared::store_and_wait;

const PREFIX: &[u8] = b"members of group ";

type Members = StoredMembershipOf<Types>;

/// Clones share the store.
#[derive(Clone)]
pub(super) struct Stored {
    store: Arc<MetaStore>,
    group: u16,
}

impl Stored {
    pub(super) fn new(store: Arc<MetaStore>, group: u16) -> Self {
        Self { store, group }
    }

    fn key(&self) -> Vec<u8> {
        [PREFIX, &self.group.to_be_bytes()].concat()
    }

    /// Returns the membership at the last applied entry: the stored one, a later one from the log, or else the
    /// founders.
    ///
    /// The store is written before a snapshot is installed, and without waiting for the log. After a crash it can
    /// therefore have the membership of an entry that is not applied. That membership then counts as of the last
    /// applied entry, so that the memberships which arrive in the log replace it. It is committed, so most of its
    /// voters have its entry, and elect no replica that lacks it.
    pub(super) fn read(
        &self,
        applied: EntryId,
        in_log: Option<Entry>,
        founders: impl IntoIterator<Item = u64>,
    ) -> Result<Members, MetaError> {
        let all = self.store.scan(MetaTable::SharedLog)?;
        let stored = all.into_iter().find(|(key, _)| *key == self.key());
        let stored = stored.and_then(|(_, value)| decode(value.into()));
        let last = Some(to_log_id(applied));
        let stored = stored
            .map(|members| StoredMembership::new(last.min(*members.log_id()), members.membership().clone()));
        let in_log = in_log.and_then(|entry| {
            Some(StoredMembership::new(Some(to_log_id(entry.id)), decode_members(&entry.content)?))
        });
        let known = stored.into_iter().chain(in_log).max_by_key(|members| *members.log_id());
        Ok(known.unwrap_or_else(|| {
            let founders = Membership::new_with_defaults(vec![founders.into_iter().collect()], []);
            StoredMembership::new(last, founders)
        }))
    }

    /// Persists the membership. Returns once it is durable.
    pub(super) async fn store(&self, members: &Members) -> io::Result<()> {
        match self.put(members)? {
            Some(op) => store_and_wait(&self.store, vec![op]).await,
            None => Ok(()),
        }
    }

    /// Deletes the membership. Returns once that is durable.
    pub(super) async fn clear(&self) -> io::Result<()> {
        store_and_wait(&self.store, vec![MetaOp::Delete { table: MetaTable::SharedLog, key: self.key() }])
            .await
    }

    /// Makes a node the only voter, as of an entry that precedes all others. Durable once the store is flushed.
    pub(super) fn begin_alone(&self, own: u64) -> io::Result<()> {
        self.store.store(self.put(&first_member::members(own))?.into_iter().collect());
        Ok(())
    }

    fn put(&self, members: &Members) -> io::Result<Option<MetaOp>> {
        let Some(id) = members.log_id() else { return Ok(None) };
        let mut value = Vec::new();
        value.put_u32_le(to_term(id.leader_id.term)?);
        value.put_u64_le(id.index);
        value.put_slice(&encode_members(members.membership()));
        Ok(Some(MetaOp::Put { table: MetaTable::SharedLog, key: self.key(), value }))
    }
}

impl Replicas {
    /// Begins the groups of a [first member with data](first_member), except those that have begun. It must be the
    /// only member. Blocks until that is durable.
    ///
    /// # Errors
    /// The disk failed.
    pub fn begin_with_data(
        logs: &Logs,
        groups: impl IntoIterator<Item = u16>,
        super::Members { peers, store, .. }: &super::Members,
    ) -> Result<(), ReplicasError> {
        let (own, begun) = (peers.identity().node, logs.groups());
        let new: Vec<u16> = groups.into_iter().filter(|group| !begun.contains(group)).collect();
        // First the membership: a log that has begun is not begun again.
        for &group in &new {
            Stored::new(store.clone(), group).begin_alone(own)?;
        }
        store.flush_stored()?;
        Ok(logs.begin_after(&new, first_member::BEFORE, first_member::vote(own))?)
    }
}

pub(crate) fn decode(mut bytes: Bytes) -> Option<Members> {
    let id = EntryId { term: bytes.try_get_u32_le().ok()?, index: bytes.try_get_u64_le().ok()? };
    Some(StoredMembership::new(Some(to_log_id(id)), decode_members(&bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::entry::EntryKind;

    fn members(index: u64, voters: &[u64]) -> Members {
        let id = to_log_id(EntryId { term: 3, index });
        let voters = voters.iter().copied().collect();
        StoredMembership::new(Some(id), Membership::new_with_defaults(vec![voters], [9]))
    }

    #[tokio::test]
    async fn latest_membership_is_read_from_store_or_log() {
        let stored = Stored::new(Arc::new(MetaStore::in_memory()), 7);
        let applied = EntryId { term: 4, index: 50 };
        let made = stored.read(applied, None, [1, 2]).unwrap();
        assert_eq!(made.voter_ids().collect::<Vec<_>>(), [1, 2]);
        stored.store(&members(20, &[1, 2, 3])).await.unwrap();
        Stored::new(stored.store.clone(), 8).store(&members(30, &[8])).await.unwrap();
        assert_eq!(stored.read(applied, None, [1, 2]).unwrap(), members(20, &[1, 2, 3]));
        let entry = |index, voters| {
            let content = encode_members(members(index, voters).membership());
            Some(Entry { id: EntryId { term: 3, index }, kind: EntryKind::Members, content: content.into() })
        };
        assert_eq!(stored.read(applied, entry(40, &[1, 3]), [1, 2]).unwrap(), members(40, &[1, 3]));
        assert_eq!(stored.read(applied, entry(10, &[1, 3]), [1, 2]).unwrap(), members(20, &[1, 2, 3]));
    }

    #[tokio::test]
    async fn membership_is_never_later_than_the_last_applied_entry() {
        let stored = Stored::new(Arc::new(MetaStore::in_memory()), 7);
        stored.store(&members(23, &[1, 3, 4])).await.unwrap();
        let read = stored.read(EntryId { term: 3, index: 17 }, None, [1, 2, 3]).unwrap();
        assert_eq!(read, members(17, &[1, 3, 4]));
    }
}
