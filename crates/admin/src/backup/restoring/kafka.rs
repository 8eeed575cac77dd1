//! Gives Kafka's coordinators and partitions the transactions that a copy [keeps](posthouse_kafka::copies).

use std::collections::BTreeMap;

use posthouse_kafka::copies::{CopiedTable, EndedRecords, Kept, TransactionId};
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::log::Turn;
use posthouse_queue::notes::Note;
use posthouse_queue::stream::table::{of_protocol, protocol_key};
use posthouse_storage::engine::Amendments;
use posthouse_storage::engine::trace::{Change, Event};
use posthouse_vhosts::queue::role::QueueRole;

use super::Result;
use super::commits::{Copied, noting};

impl Copied<'_> {
    pub(super) fn amend_kafka(&self, amendments: &mut Amendments, warnings: &mut Vec<String>) -> Result<()> {
        let (mut tables, mut ended, mut undoable) = (BTreeMap::new(), Vec::new(), Vec::new());
        for target in self.plan.targets.values() {
            if target.defined.as_ref().is_some_and(|(queue, _)| QueueRole::of(&queue.name).is_coordinator()) {
                let entries = self
                    .notes
                    .of(target.id)
                    .filter_map(|(key, value)| Some((protocol_key(key)?.to_vec(), value.to_vec())));
                tables
                    .insert(target.id, CopiedTable { entries: entries.collect(), ..CopiedTable::default() });
            }
        }
        for (image, node) in self.nodes.iter().enumerate() {
            for (position, Event { queue, change }) in &node.trace {
                let Some(target) = self.plan.targets.get(&(image, *queue)) else { continue };
                let is_early = Some(*position) <= node.cutoff;
                match (change, tables.get_mut(&target.id)) {
                    (Change::Set(Note { key, value }), Some(table)) => {
                        let changes =
                            if is_early { &mut table.before_cutoff } else { &mut table.after_cutoff };
                        changes.push((key.clone(), value.clone()));
                    }
                    (Change::Ended(run), _) => {
                        let transaction = TransactionId { producer: run.producer, serial: run.serial };
                        let first_id = target.defined.as_ref().and_then(|(_, setup)| setup.first_id.get());
                        ended.push(EndedRecords {
                            transaction,
                            stream: first_id.unwrap_or(*queue).0,
                            first: run.first,
                            is_early,
                        });
                        undoable.extend(node.may_undo().then_some((transaction, target.id, run)));
                    }
                    _ => {}
                }
            }
        }
        let (ids, tables): (Vec<_>, Vec<_>) = tables.into_iter().unzip();
        let unreadable = |problem| format!("a table of Kafka's coordinators cannot be read: {problem}");
        let kept = Kept::of(&tables, &ended).map_err(unreadable)?;
        for (id, table) in ids.into_iter().zip(&tables) {
            for (key, value) in table.amendments(&kept, self.is_behind).map_err(unreadable)? {
                amendments.records.push((id, noting(Note { key: of_protocol(&key), value })));
            }
        }
        undoable.retain(|(transaction, ..)| !kept.has(*transaction));
        if !undoable.is_empty() {
            warnings.push(
                "the last transactions of Kafka are aborted, but queues that are bound to their topics may \
                 have their records"
                    .to_owned(),
            );
        }
        for (_, stream, run) in undoable {
            amendments.records.push((stream, noting(Note::aborted(run.first, run.last))));
        }
        if self.is_behind {
            self.abort_open(&kept, amendments);
        }
        Ok(())
    }

    /// A coordinator does not know the partitions that joined a transaction after its cutoff, so it cannot tell them.
    fn abort_open(&self, kept: &Kept, amendments: &mut Amendments) {
        let is_lost = |Turn { producer, serial, .. }| !kept.has(TransactionId { producer, serial });
        for stream in self.plan.targets.values().filter(|target| target.kind() == Some(QueueKind::Stream)) {
            let changes = Note::aborting(&Vec::from_iter(self.notes.of(stream.id)), is_lost);
            amendments.records.extend(changes.into_iter().map(|note| (stream.id, noting(note))));
        }
    }
}
