//! Makes a standby's directory that of a standalone broker, in place. The definitions are written first, then a
//! checkpoint without the book, and then the format. The checkpoint decides: after a crash, a directory with
//! definitions is a standby's if it has the book, and otherwise only lacks its format.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use posthouse_model::fail_points;
use posthouse_model::ids::QueueId;

use super::{BOOK, Mirror, Slot};
use crate::checkpoint::{self, CheckpointWriter, decode_state};
use crate::corrupt::io;
use crate::datadir::DataDir;
use crate::engine::feed::SUMMARY;
use crate::engine::restoring::{Result, state_of, write_definitions};
use crate::engine::{Amendments, Appended, CopiedNotes};
use crate::journal::DEFINITIONS;
use crate::meta::{DumpedEntry, MetaOp, entry_of};

/// What a source has.
pub struct SourceDefinitions<'a> {
    /// The entries of its metadata store.
    pub entries: Vec<DumpedEntry<'a>>,
    /// The ids that its queues have here.
    pub ids: HashMap<QueueId, QueueId>,
}

/// What the broker is to have.
pub struct Promotion {
    /// Its definitions.
    pub definitions: Vec<MetaOp>,
    /// The queues that stay.
    pub kept: HashSet<QueueId>,
    /// Messages that go behind those of another queue.
    pub appended: Vec<Appended>,
    /// What completes or undoes the last transactions.
    pub amendments: Amendments,
}

impl Mirror {
    /// Returns the definitions of a source.
    ///
    /// # Errors
    /// This version cannot read them.
    pub fn definitions(&self, slot: Slot) -> Result<SourceDefinitions<'_>> {
        let ids: HashMap<_, _> = self.ids(slot).collect();
        let queue = ids.get(&DEFINITIONS).and_then(|id| self.queues.replay.queues().get(id));
        let entries = queue.into_iter().flat_map(|queue| queue.state.notes()).map(entry_of);
        let entries = entries.collect::<Option<_>>();
        let unreadable = "the primary has definitions in a form that this version cannot read";
        Ok(SourceDefinitions { entries: entries.ok_or(unreadable)?, ids })
    }

    /// Returns the notes of all queues.
    pub fn notes(&self) -> CopiedNotes<'_> {
        CopiedNotes(&self.queues.replay)
    }

    /// Returns an id above those of all queues here.
    pub fn next_queue_id(&self) -> u64 {
        self.queues.next_id
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        &self.store.dir
    }

    /// Lets brokers start on the directory. Returns how many messages each queue has. All count as redelivered.
    ///
    /// # Errors
    /// The disk is full or has failed. The next [`Self::open`] finds a standby, or finishes the promotion.
    pub fn promote(
        mut self,
        Promotion { definitions, kept, appended, amendments }: Promotion,
    ) -> Result<BTreeMap<QueueId, u64>> {
        assert!(!kept.contains(&BOOK), "a directory with the book is a standby's");
        debug_assert!(
            amendments.additions.iter().all(|it| kept.contains(&it.queue)),
            "a commit would lose messages"
        );
        let (store, replay) = (&self.store, &mut self.queues.replay);
        self.dir.as_ref().map(|dir| write_definitions(dir, store.disk.keys(), definitions)).transpose()?;
        fail_points::reach("promotion.defined");
        amendments.apply(replay, &store.segments, &appended)?;
        store.wal.sync()?;
        let (number, mut messages) = (store.between_cycles()?.next_number, BTreeMap::new());
        let mut writer =
            CheckpointWriter::begin(&*store.disk, &store.dir, number, store.wal.appended(), None)?;
        for queue in replay.finish(false).iter().filter(|queue| kept.contains(&queue.id.without_backlog())) {
            let mut state = state_of(queue);
            state.notes.retain(|note| note.key != SUMMARY);
            state.take_publishers(queue.state.note(SUMMARY).and_then(decode_state));
            *messages.entry(queue.id.without_backlog()).or_default() += queue.state.live();
            writer.add(&state)?;
        }
        writer.finish(|| store.segments.sync())?;
        fail_points::reach("promotion.checkpointed");
        checkpoint::recycle_older(&*store.disk, &store.dir, number)?;
        store.wal.close()?;
        self.dir.as_ref().map(|dir| dir.set_promoted(store.disk.keys().is_some())).transpose()?;
        Ok(messages)
    }

    /// Completes or undoes a promotion that was interrupted. Returns whether the directory is a broker's now.
    pub(super) fn finish_interrupted_promotion(&self, dir: &DataDir) -> Result<bool> {
        let (definitions, disk) = (dir.meta_file(), &self.store.disk);
        match definitions.exists() {
            true if self.queues.replay.queues().contains_key(&BOOK) => {
                disk.remove(&definitions).map_err(io("remove", &definitions))?;
                Ok(false)
            }
            true => Ok(dir.set_promoted(disk.keys().is_some()).map(|()| true)?),
            false => Ok(false),
        }
    }
}
