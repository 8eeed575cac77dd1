//! Completes the commits that a copy [keeps](crate::backup::commit_copies), and undoes the others.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use posthouse_backup::manifest::NodeImage;
use posthouse_database::changes::{Changes, QueueName};
use posthouse_database::copies::{self, OwnerState};
use posthouse_model::ids::{QueueId, Seq, first_of_backlog};
use posthouse_model::message::chunk::{ChunkBuilder, Records};
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_queue::notes::Note;
use posthouse_queue::schedule::wheel;
use posthouse_storage::engine::trace::{Change, Trace};
use posthouse_storage::engine::{Addition, Amendments, CopiedNotes, OWN_NOTES};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::commit::parts::Part;
use posthouse_vhosts::database;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::lanes;

use super::plan::{Plan, Target, backlog_in};
use super::{DEFAULT_FILE, Result};
use crate::backup::commit_copies::{CopiedNode, Kept};

/// A backup or a standby whose journals are applied.
pub(super) struct Copied<'a> {
    pub(super) plan: &'a Plan,
    pub(super) notes: CopiedNotes<'a>,
    /// Those of the plan's images. Further ones are frozen sources, which only tell of decisions.
    pub(super) nodes: Vec<NodeTrace>,
    /// The data directory.
    pub(super) dir: &'a Path,
    /// Whether the original may have done more.
    pub(super) is_behind: bool,
}

/// The transactions of one image.
pub(super) struct NodeTrace {
    /// The ids that the pseudo-queues of its places have in the copy.
    pub(super) places: Vec<QueueId>,
    pub(super) trace: Trace,
    pub(super) cutoff: Option<u64>,
    /// Whether the other images are from much later.
    pub(super) is_absent: bool,
}

impl NodeTrace {
    /// Whether the other images have not removed anything for a transaction that is not kept.
    pub(super) fn may_undo(&self) -> bool {
        self.cutoff.is_some() && !self.is_absent
    }
}

/// The pseudo-queues of the places that an image contributes.
pub(super) fn places_of(image: &NodeImage) -> impl Iterator<Item = QueueId> {
    image.groups.iter().filter_map(|&group| GroupId::new(group)).map(lanes::queue_of).chain([OWN_NOTES])
}

pub(super) fn noting(Note { key, value }: Note) -> QueueRecord<'static> {
    QueueRecord::Note { key: key.into(), value: value.into() }
}

/// The warning for queues that the copy lacks, or has from another time.
pub(super) fn torn_by(reason: &str) -> String {
    format!("transactions may be there in part, because {reason}")
}

impl Copied<'_> {
    /// Changes the database `default`, and returns the changes of all other queues. A repetition has the same result.
    pub(super) fn make_whole(&self, warnings: &mut Vec<String>) -> Result<Amendments> {
        let mut in_databases = self.plan.in_databases.values().filter_map(|target| target.defined.as_ref());
        if self.is_behind
            && in_databases.any(|(queue, _)| queue.group != Some(database::group_of(database::DEFAULT)))
        {
            warnings.push(torn_by("databases with a URL are not of the same moment as the other queues"));
        }
        let file = self.dir.join(DEFAULT_FILE);
        let owner = match posthouse_database::IS_BUILT && file.exists() {
            true => copies::read_owner(&file)?,
            false => OwnerState::default(),
        };
        let in_database = owner.notes.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        let nodes = self.nodes.iter().map(|node| CopiedNode {
            notes: node.places.iter().flat_map(|&place| self.notes.of(place)).collect(),
            trace: &node.trace,
            cutoff: node.cutoff.unwrap_or(0),
        });
        let nodes: Vec<_> = nodes.collect();
        let (kept, mut amendments) = (Kept::of(&nodes, &in_database), Amendments::default());
        for (image, node) in nodes.iter().enumerate().take(self.plan.ids.len()) {
            for (event, is_kept) in kept.effects(image, node.trace) {
                let range = match event.change {
                    Change::Removed(first, last) if is_kept => (first, last),
                    Change::Added(first, last) if !is_kept && self.nodes[image].may_undo() => (first, last),
                    _ => continue,
                };
                amendments.records.extend(self.removal(image, event.queue, range));
            }
            kept.unfinished(&node.notes)?
                .iter()
                .for_each(|(_, part)| self.finish(image, part, &mut amendments));
        }
        let changes = self.finish_in_database(kept.unfinished(&in_database)?, owner.next_seq);
        if !changes.is_empty() {
            copies::amend(&file, &changes)?;
        }
        #[cfg(feature = "kafka")]
        self.amend_kafka(&mut amendments, warnings)?;
        Ok(amendments)
    }

    /// Returns what removes messages from a queue of an image. A stream keeps their offsets.
    fn removal(
        &self,
        image: usize,
        queue: QueueId,
        (first, last): (Seq, Seq),
    ) -> Option<(QueueId, QueueRecord<'static>)> {
        let (&id, target) = self.plan.ids[image].get(&queue).zip(self.plan.targets.get(&(image, queue)))?;
        Some(match target.kind() == Some(QueueKind::Stream) && id == target.id {
            true => (id, noting(Note::aborted(first, last))),
            false => (id.with_backlog_of(first), QueueRecord::Removed(vec![(first, last)].into())),
        })
    }

    fn finish(&self, image: usize, part: &Part, amendments: &mut Amendments) {
        for (queue, ranges) in &part.removals {
            amendments
                .records
                .extend(ranges.iter().filter_map(|&range| self.removal(image, QueueId(*queue), range)));
        }
        for batch in &part.batches {
            let targets =
                batch.queues.iter().filter_map(|&queue| self.plan.targets.get(&(image, QueueId(queue))));
            amendments.additions.extend(targets.flat_map(|target| target.additions(&batch.records)));
        }
    }

    fn finish_in_database(&self, parts: Vec<(&[u8], Part)>, mut next_seq: Seq) -> Changes<'static> {
        let find = |queue: &u64| {
            let target = self.plan.in_databases.get(&QueueId(*queue))?;
            let (definition, _) = target.defined.as_ref()?;
            Some((QueueName { vhost: definition.vhost.clone(), queue: definition.name.clone() }, target))
        };
        let mut changes = Changes::default();
        let mut add = |name: QueueName, record| changes.records.entry(name).or_default().push(record);
        for (key, part) in parts {
            add(QueueName::of_owner(), noting(Note { key: key.to_vec(), value: Vec::new() }));
            for (queue, ranges) in part.removals {
                let Some((name, _)) = find(&queue) else { continue };
                add(name, QueueRecord::Removed(ranges.into()));
            }
            for batch in &part.batches {
                for (name, target) in batch.queues.iter().filter_map(find) {
                    for Addition { lowest, record, .. } in target.additions(&batch.records) {
                        let mut message = ChunkBuilder::default();
                        message.copy_record_as(&record, 0);
                        let messages = Payload::Shared(Arc::new(message.finish()));
                        add(
                            name.clone(),
                            QueueRecord::Enqueued { first: lowest + next_seq, count: 1, messages },
                        );
                        next_seq += 1;
                    }
                }
            }
        }
        changes
    }
}

impl Target {
    /// None for a schedule.
    pub(super) fn kind(&self) -> Option<QueueKind> {
        self.defined.as_ref().map(|(_, setup)| setup.kind())
    }

    /// Returns those of a batch's messages that it keeps over a restart.
    fn additions(&self, records: &Bytes) -> Vec<Addition> {
        let setup = self.defined.as_ref().map(|(_, setup)| setup);
        let keeps_all = self
            .defined
            .as_ref()
            .is_some_and(|(queue, setup)| queue.is_in_database() || setup.kind() != QueueKind::Classic);
        let initial =
            setup.filter(|it| it.kind() == QueueKind::Stream).map_or(0, |it| it.settings().initial_offset);
        let (backlog, now_ms, mut rest) = (backlog_in(setup), now_ms(), records.clone());
        let additions = Records::new(records).filter_map(|message| {
            // A scheduled message has its due time in the place of its arrival.
            let slot = wheel::place(now_ms, message.received_ms()).slot;
            let (lowest, record) =
                (first_of_backlog(backlog(slot, &message)).max(initial), rest.split_to(message.len()));
            (keeps_all || message.persistent()).then_some(Addition { queue: self.id, lowest, record })
        });
        additions.collect()
    }
}
