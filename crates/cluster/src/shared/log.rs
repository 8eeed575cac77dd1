//! The group's log in the metadata store. The whole log is also in memory, and is compacted before it grows large.
//!
//! ```text
//! shared_log  index u64, big-endian   kind u8 | term u32 | content
//!             "vote"                  term u32 | replica u64 | made a leader u8
//!             "purged"                term u32 | index u64: the last entry that was removed from the beginning
//!             "applied"               see machine.rs
//!             "members of group "..   see ../replicas/stored_members.rs
//!             "refused node "..       see recovery.rs
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader};
use posthouse_model::sync::Mutex;
use posthouse_storage::meta::{MetaOp, MetaPos, MetaStore, MetaTable, MetaWaiter};
use tokio::sync::oneshot;

use super::{SharedError, damaged};
use crate::group::Types;
use crate::log::entry::{Entry, EntryId, EntryKind, Vote};
use crate::log::log_store::{from_raft, to_log_id, to_raft, to_term};
use crate::membership::survivor;

const TABLE: MetaTable = MetaTable::SharedLog;
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";

/// The table's records other than log entries.
pub(crate) type Marks = BTreeMap<Vec<u8>, Bytes>;

/// Clones share the log.
#[derive(Clone)]
pub(crate) struct SharedLog {
    store: Arc<MetaStore>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    vote: Option<VoteOf<Types>>,
    purged: Option<EntryId>,
    entries: BTreeMap<u64, Entry>,
    /// Bytes of the entries' content.
    bytes: usize,
}

impl State {
    /// The last entry, or the last one purged when there is none.
    fn last(&self) -> Option<EntryId> {
        self.entries.last_key_value().map(|(_, entry)| entry.id).or(self.purged)
    }
}

fn bytes<'a>(entries: impl Iterator<Item = &'a Entry>) -> usize {
    entries.map(|entry| entry.content.len()).sum()
}

impl SharedLog {
    /// Reads the log and the table's other records.
    pub(crate) fn open(store: Arc<MetaStore>) -> Result<(Self, Marks), SharedError> {
        let (mut state, mut marks) = (State::default(), Marks::new());
        for (key, value) in store.scan(TABLE)? {
            let mut value = Bytes::from(value);
            let Ok(index) = <[u8; 8]>::try_from(&key[..]) else {
                marks.insert(key, value);
                continue;
            };
            let index = u64::from_be_bytes(index);
            let mut entry = || {
                let kind = EntryKind::of_code(value.try_get_u8().ok()?)?;
                let id = EntryId { term: value.try_get_u32_le().ok()?, index };
                Some(Entry { id, kind, content: value.split_off(0).into() })
            };
            state.entries.insert(index, entry().ok_or_else(damaged("an entry"))?);
        }
        state.bytes = bytes(state.entries.values());
        if let Some(mut vote) = marks.remove(VOTE) {
            let mut read = || {
                let (term, voted_for) = (vote.try_get_u32_le().ok()?.into(), vote.try_get_u64_le().ok()?);
                let committed = vote.try_get_u8().ok()? == 1;
                Some(VoteOf::<Types> { leader_id: LeaderIdOf::<Types> { term, voted_for }, committed })
            };
            state.vote = Some(read().ok_or_else(damaged("the vote"))?);
        }
        if let Some(mut id) = marks.remove(PURGED) {
            let mut read =
                || Some(EntryId { term: id.try_get_u32_le().ok()?, index: id.try_get_u64_le().ok()? });
            state.purged = Some(read().ok_or_else(damaged("the beginning"))?);
        }
        Ok((Self { store, state: Arc::new(Mutex::new(state)) }, marks))
    }

    /// Returns the changes of the store that make a node the only voter, in a term after `after_term` and all that it
    /// knows. `applied` is the state's last entry.
    pub(super) fn only_voter(
        &self,
        own: u64,
        applied: Option<EntryId>,
        after_term: u32,
    ) -> io::Result<Vec<MetaOp>> {
        let state = self.state.lock();
        let term = state.vote.map_or(Ok(0), |vote| to_term(vote.leader_id.term))?.max(after_term);
        // The node was killed between installing a snapshot and purging the log that it replaces.
        let snapshot = applied.filter(|applied| state.last().is_none_or(|last| last.index < applied.index));
        let purge =
            snapshot.into_iter().flat_map(|id| state.entries.keys().map(delete).chain([put_purged(id)]));
        let (vote, entry) = survivor::only_voter(own, snapshot.or(state.last()), term);
        Ok(purge.chain([put_vote(vote), put_entry(&entry)]).collect())
    }

    /// The last entry, or the last one purged when there is none.
    pub(super) fn last(&self) -> Option<EntryId> {
        self.state.lock().last()
    }

    /// Bytes of its entries.
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

fn put_entry(entry: &Entry) -> MetaOp {
    let mut value = Vec::with_capacity(entry.content.len() + 5);
    value.put_u8(entry.kind.code());
    value.put_u32_le(entry.id.term);
    value.put_slice(&entry.content);
    MetaOp::Put { table: TABLE, key: entry.id.index.to_be_bytes().to_vec(), value }
}

pub(super) fn put_vote(Vote { term, replica, is_leader }: Vote) -> MetaOp {
    let mut value = Vec::new();
    value.put_u32_le(term);
    value.put_u64_le(replica);
    value.put_u8(is_leader.into());
    MetaOp::Put { table: TABLE, key: VOTE.to_vec(), value }
}

pub(super) fn put_purged(id: EntryId) -> MetaOp {
    let mut value = Vec::new();
    value.put_u32_le(id.term);
    value.put_u64_le(id.index);
    MetaOp::Put { table: TABLE, key: PURGED.to_vec(), value }
}

/// Returns once the store is durable up to this position.
pub(super) async fn wait(store: &MetaStore, stored: MetaPos) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    store.notify_when_stored(stored, notice(move || _ = sender.send(())));
    receiver.await.map_err(|_| io::Error::other("the metadata store has stopped"))
}

/// Stores changes on this node only. Returns once they are durable.
pub(crate) async fn store_and_wait(store: &MetaStore, ops: Vec<MetaOp>) -> io::Result<()> {
    wait(store, store.store(ops)).await
}

fn delete(index: &u64) -> MetaOp {
    MetaOp::Delete { table: TABLE, key: index.to_be_bytes().to_vec() }
}

/// Calls a function once something is on the disk.
struct Notice<F>(Mutex<Option<F>>);

impl<F: FnOnce() + Send> MetaWaiter for Notice<F> {
    fn committed(&self, _: MetaPos) {
        let notify = self.0.lock().take();
        if let Some(notify) = notify {
            notify();
        }
    }
}

fn notice(notify: impl FnOnce() + Send + 'static) -> Arc<dyn MetaWaiter> {
    Arc::new(Notice(Mutex::new(Some(notify))))
}

impl RaftLogReader<Types> for SharedLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let entries: Vec<_> =
            self.state.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect();
        entries.into_iter().map(to_raft).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.state.lock().vote)
    }
}

impl RaftLogStorage<Types> for SharedLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state.lock();
        let last = state.last();
        Ok(LogState { last_purged_log_id: state.purged.map(to_log_id), last_log_id: last.map(to_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let term = to_term(vote.leader_id.term)?;
        self.state.lock().vote = Some(*vote);
        let vote = Vote { term, replica: vote.leader_id.voted_for, is_leader: vote.committed };
        store_and_wait(&self.store, vec![put_vote(vote)]).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(from_raft).collect::<io::Result<Vec<_>>>()?;
        let ops = entries.iter().map(put_entry).collect();
        let stored = {
            let mut state = self.state.lock();
            state.bytes += bytes(entries.iter());
            state.entries.extend(entries.into_iter().map(|entry| (entry.id.index, entry)));
            self.store.store(ops)
        };
        self.store.notify_when_stored(stored, notice(move || callback.io_completed(Ok(()))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut state = self.state.lock();
        let removed = state.entries.split_off(&last.map_or(0, |last| last.index + 1));
        state.bytes -= bytes(removed.values());
        self.store.store(removed.keys().map(delete).collect());
        Ok(())
    }

    async fn purge(&mut self, id: LogIdOf<Types>) -> io::Result<()> {
        let id = EntryId { term: to_term(id.leader_id.term)?, index: id.index };
        let mut state = self.state.lock();
        let rest = state.entries.split_off(&(id.index + 1));
        let removed = std::mem::replace(&mut state.entries, rest);
        state.bytes -= bytes(removed.values());
        state.purged = Some(id);
        // Together, so that a crash leaves no entries behind.
        self.store.store(removed.keys().map(delete).chain([put_purged(id)]).collect());
        Ok(())
    }
}
