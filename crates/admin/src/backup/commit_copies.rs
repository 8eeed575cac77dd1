//! Decides which commits count in a backup or a standby, whose places are cut at different moments.
//!
//! Each journal has a *mark*, a *cutoff* and an end. All marks are before all cutoffs, and those before all ends.
//!
//! * A commit is *kept* if it has taken effect anywhere before a cutoff. All its parts were prepared before that, and
//!   so before the ends: it can be completed.
//! * So is one that has taken effect in some place before a kept one was prepared or decided there. That one may have
//!   consumed its messages.
//! * Any other has taken effect nowhere before a mark. Only its messages are in the copy, and they are removed.
//!
//! The database `default` is copied between the cutoffs and the ends. All commits that it has are kept.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use posthouse_model::ids::QueueId;
use posthouse_node::commit::markers::{self, FORGOTTEN, IN_DATABASE, LAST_IN_DATABASE, LOCAL};
use posthouse_queue::notes::Note;
use posthouse_storage::engine::trace::{CHANGES_BEGIN, Change, Event, is_pseudo_queue};
use posthouse_vhosts::commit::book;
use posthouse_vhosts::commit::parts::{CommitId, Head, Part};

/// What a copy has of one node.
pub struct CopiedNode<'a> {
    /// The notes of its places at the end.
    pub notes: Notes<'a>,
    /// The changes in its journal, with their positions.
    pub trace: &'a [(u64, Event)],
    /// The position of its cutoff.
    pub cutoff: u64,
}

/// Keys and values.
pub type Notes<'a> = Vec<(&'a [u8], &'a [u8])>;

/// What a commit has done in one place after its mark.
struct LateStep {
    id: CommitId,
    /// Its index in the node's trace.
    at: usize,
    is_effect: bool,
}

/// The commits that count.
#[derive(Default)]
pub struct Kept {
    ids: HashSet<CommitId>,
    /// Commits that are known to have happened. The markers of a database tell only that one was tried.
    happened: HashSet<CommitId>,
    /// By node and place, the index in the trace below which all effects are kept.
    horizons: HashMap<(usize, QueueId), usize>,
}

fn decision_in(key: &[u8], value: &[u8]) -> Option<CommitId> {
    book::read_key(key).filter(|_| matches!(book::read_head(value), Some(Head::Committed { .. })))
}

impl Kept {
    /// `database` has the notes in the copy of the database `default`.
    pub fn of(nodes: &[CopiedNode<'_>], database: &Notes<'_>) -> Self {
        let (mut kept, mut places) = (Self::default(), BTreeMap::new());
        for (index, node) in nodes.iter().enumerate() {
            let cutoff = node.trace.partition_point(|(position, _)| *position <= node.cutoff);
            for (place, steps) in kept.read(node) {
                kept.horizons.insert((index, place), cutoff);
                places.insert((index, place), steps);
            }
        }
        kept.read_database(nodes, database);
        loop {
            let before = kept.ids.len();
            for (place, steps) in &places {
                let horizon = kept.horizons.entry(*place).or_default();
                let last = steps.iter().rfind(|step| !step.is_effect && kept.ids.contains(&step.id));
                *horizon = last.map_or(0, |step| step.at).max(*horizon);
                kept.ids.extend(steps.iter().filter(|it| it.is_effect && it.at < *horizon).map(|it| it.id));
            }
            if kept.ids.len() == before {
                return kept;
            }
        }
    }

    /// Keeps the commits that a node's places have decided before its cutoff. Returns their late steps.
    fn read(&mut self, node: &CopiedNode<'_>) -> HashMap<QueueId, Vec<LateStep>> {
        let mut decided: HashSet<_> =
            node.notes.iter().filter_map(|(key, value)| decision_in(key, value)).collect();
        let (mut steps, mut too_late) = (HashMap::<_, Vec<_>>::new(), HashSet::new());
        let events = node.trace.iter().enumerate().filter(|(_, (_, event))| is_pseudo_queue(event.queue));
        for (at, (position, Event { queue, change })) in events {
            let (id, is_effect) = match change {
                Change::Set(Note { key, value }) => {
                    too_late.extend(decision_in(key, value).filter(|_| *position > node.cutoff));
                    (book::read_key(key), false)
                }
                Change::Deleted(Note { key, value }) => {
                    decided.extend(decision_in(key, value));
                    (markers::read(key, CHANGES_BEGIN), true)
                }
                _ => continue,
            };
            self.happened.extend(id.filter(|_| is_effect));
            steps.entry(*queue).or_default().extend(id.map(|id| LateStep { id, at, is_effect }));
        }
        self.ids.extend(decided.difference(&too_late));
        self.happened.extend(decided);
        steps
    }

    fn read_database(&mut self, nodes: &[CopiedNode<'_>], notes: &Notes<'_>) {
        let decided = notes.iter().filter_map(|(key, value)| decision_in(key, value));
        self.ids.extend(decided.clone());
        self.happened.extend(decided);
        let last =
            notes.iter().find(|(key, _)| *key == LAST_IN_DATABASE).and_then(|(_, id)| markers::read(id, &[]));
        for node in nodes {
            let marked = |kind: &'static [u8]| {
                node.trace.iter().filter_map(move |(_, event)| match &event.change {
                    Change::Deleted(note) => markers::read(&note.key, kind),
                    _ => None,
                })
            };
            let late: Vec<_> = marked(IN_DATABASE).collect();
            let (copied, missed) =
                late.split_at(late.iter().rposition(|id| Some(*id) == last).map_or(0, |at| at + 1));
            let missed: HashSet<_> = missed.iter().collect();
            self.ids.extend(copied);
            self.ids.extend(marked(FORGOTTEN).filter(|id| !missed.contains(id)));
        }
    }

    /// Returns the messages that commits have added and removed in the trace of a node, with whether they are kept.
    pub fn effects<'a>(&self, node: usize, trace: &'a [(u64, Event)]) -> Vec<(&'a Event, bool)> {
        let (mut effects, mut is_kept) = (Vec::new(), false);
        for (at, (_, event)) in trace.iter().enumerate() {
            match &event.change {
                Change::Added(..) | Change::Removed(..) => effects.push((event, is_kept)),
                Change::Deleted(note) => {
                    is_kept = match markers::read(&note.key, CHANGES_BEGIN) {
                        Some(LOCAL) => {
                            self.horizons.get(&(node, event.queue)).is_some_and(|horizon| at < *horizon)
                        }
                        id => id.is_some_and(|id| self.ids.contains(&id)),
                    }
                }
                _ => {}
            }
        }
        effects
    }

    /// Returns the prepared parts among the notes of a place that must take effect, with their keys.
    ///
    /// # Errors
    /// One of them cannot be read.
    pub fn unfinished<'a>(&self, notes: &Notes<'a>) -> Result<Vec<(&'a [u8], Part)>, &'static str> {
        let is_due = |id| self.ids.contains(&id) && self.happened.contains(&id);
        let due = notes.iter().filter(|(key, value)| {
            book::read_key(key).is_some_and(is_due) && decision_in(key, value).is_none()
        });
        let parts = due.map(|&(key, value)| Some((key, book::read_part(&Bytes::copy_from_slice(value))?)));
        parts.collect::<Option<_>>().ok_or("a prepared transaction has a form that this version cannot read")
    }
}
