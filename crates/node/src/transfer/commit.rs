//! Adds groups to their queues and to the log, with the log's staging lock held.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_queue::admission::limits::Capacity;
use posthouse_queue::chunks::Persistence;
use posthouse_queue::notes::Note;
use posthouse_storage::wal::{Payload, Stage};
use posthouse_vhosts::queue::handle::QueueGuard;
use posthouse_vhosts::queue::paging;
use posthouse_vhosts::queue::sharing::is_own_chunk;
use posthouse_vhosts::replication::recorder::{Places, Recorder};

use crate::transfer::group::{Group, capacity_of};
use crate::transfer::{Mode, Transfer};

/// How a move was logged.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Logged {
    /// The position up to which the log must be on disk before the source settles the messages; 0 for at once.
    until: Lsn,
    /// Their removal from the source is to be logged then.
    is_removal_unlogged: bool,
}

impl Transfer<'_> {
    /// Moves a group for which capacity is reserved. Returns the position up to which the log must be on disk before
    /// its source settles it.
    pub(super) fn commit_group(&mut self, group: &mut Group, mut recorder: Option<&mut Recorder<'_>>) -> Lsn {
        if group.builder.count() == 0 {
            return 0;
        }
        let queues = group.targets.len();
        let finish =
            |builder: &mut ChunkBuilder| Arc::new(std::mem::take(builder).finish().for_queues(queues));
        let is_large = is_own_chunk(self.mover.services, group.builder.bytes().len(), queues);
        let chunk = is_large.then(|| finish(&mut group.builder));
        let entered = self.enter_targets(group, chunk.as_ref(), recorder.as_deref());
        let logged = self.log(group, chunk.as_ref(), &entered, recorder.as_deref_mut());
        if let Some(recorder) = recorder {
            self.effects.record(recorder);
        }
        match self.mode {
            Mode::Copied => 0,
            _ if group.is_late || group.is_renewed => 0,
            _ => self.settle_at_source(group, logged),
        }
    }

    /// Adds a group to its targets, from `chunk` if it is large enough to be shared. Returns where it is to be logged.
    fn enter_targets(
        &mut self,
        group: &Group,
        chunk: Option<&Arc<Chunk>>,
        recorder: Option<&Recorder<'_>>,
    ) -> Places {
        let records = chunk.map_or(group.builder.bytes(), |chunk| chunk.bytes());
        let count = chunk.map_or(group.builder.count(), |chunk| chunk.count());
        let has_reserved = group.targets.iter().any(|(queue, _)| self.reserved.has(queue.id));
        let capacity = if has_reserved { capacity_of(records, count) } else { Capacity::default() };
        let lsn = recorder.map_or(0, |recorder| recorder.position());
        let mut entered = Places::default();
        for (queue, backlog) in &group.targets {
            let mut state = queue.lock();
            if state.deleted {
                continue;
            }
            self.reserved.end(queue.id, &mut state.machine, capacity);
            let durable = recorder.is_some() && queue.logs(&state, group.persistent);
            let persistence = if durable { Persistence::Persistent } else { Persistence::Transient };
            let wakes = &mut self.effects.consumers;
            let first = match chunk {
                Some(chunk) => state.machine.push_shared(*backlog, chunk.clone(), persistence, lsn, wakes),
                None => state.machine.push_copied(*backlog, records, count, persistence, lsn, wakes),
            };
            if let Some(returning) = self.returning.filter(|_| queue.id == self.source.id) {
                returning.fetch_sub(count.into(), Ordering::Relaxed);
            }
            state.tails.show_records(records, count);
            if durable {
                entered.add(queue, first);
            }
            if group.failures > 0 {
                let inherited = inherit_failures(group.failures, &mut state, (first, count));
                if durable {
                    self.effects.returned(queue, inherited, Vec::new());
                }
            }
            state.counters.published += u64::from(count);
            // There is no publisher to be throttled.
            self.effects.finish_push(self.mover.services, queue, &mut state, self.now_ms);
        }
        entered
    }

    /// Settles a group at its source when the log is on disk up to the position that is returned.
    fn settle_at_source(&self, group: &Group, logged: Logged) -> Lsn {
        let mut state = self.source.lock();
        if let Some(machine) = state.machine.queue() {
            for &(first, last) in &group.ranges {
                match logged.is_removal_unlogged {
                    false => machine.moved(first, last, logged.until),
                    true => machine.moved_apart(first, last, logged.until),
                }
            }
            machine.finish_moves(0);
        }
        self.release(&mut state);
        logged.until
    }

    /// Logs the move of the messages, in one record if one place logs all of it, with these notes.
    pub(super) fn log_move(
        &self,
        group: &Group,
        chunk: Option<&Arc<Chunk>>,
        entered: &Places,
        notes: &[(QueueId, Note)],
        recorder: &mut Recorder<'_>,
    ) -> Logged {
        let persisted = self.source.definition.durable
            && (group.persistent || self.source.persists_all() || self.was_persisted(group));
        let removes = persisted && self.mode != Mode::Copied && !group.is_late && !group.is_renewed;
        let count = chunk.map_or(group.builder.count(), |chunk| chunk.count());
        let payload = || match chunk {
            Some(chunk) => Payload::Shared(chunk.clone()),
            None => Payload::Copy(group.builder.bytes()),
        };
        let (source, ranges) = (self.source.definition.group, &group.ranges);
        // No record of the log may name a queue of a database.
        let only = entered.only().filter(|_| removes && !self.source.definition.is_in_database());
        let mut notes = notes.iter();
        for (place, queues) in entered.iter() {
            recorder.record(place, |stage| {
                let enter = |stage: &mut Stage<'_>| match only {
                    Some(_) => stage.move_to(self.source.id, ranges, queues, count, payload()),
                    None => stage.enqueue(queues, count, payload()),
                };
                if notes.len() == 0 {
                    enter(stage);
                    return;
                }
                stage.atomically(|stage| {
                    notes.by_ref().for_each(|(queue, note)| _ = stage.note(*queue, &note.key, &note.value));
                    enter(stage);
                });
            });
        }
        if removes && entered.is_empty() {
            recorder.record(source, |stage| _ = stage.remove(self.source.id, ranges));
        }
        // If another replication group logs the move, the source's group must log the removal too.
        let is_removal_unlogged = match only {
            Some((place, _)) => source.is_some() && place != source,
            None => !entered.is_empty(),
        };
        let until = if removes { recorder.position() } else { 0 };
        Logged { until, is_removal_unlogged: removes && is_removal_unlogged }
    }

    /// Whether transient messages were persisted by their queue when it was of another type.
    fn was_persisted(&self, group: &Group) -> bool {
        let mut state = self.source.lock();
        let machine = state.machine.queue();
        machine.is_some_and(|machine| {
            group.ranges.iter().any(|&(first, last)| machine.persists_any(first, last))
        })
    }

    /// Records at the source which messages cannot be moved.
    pub(super) fn settle_stalled(&mut self) {
        let Mode::DeadLetters(from) = self.mode else { return };
        if let Some(machine) = self.source.lock().machine.queue() {
            machine.stall(from, &self.stalled, &mut self.dropped);
        }
    }

    pub(super) fn settle_dropped(&mut self, recorder: Option<&mut Recorder<'_>>) {
        if self.dropped.is_empty() {
            return;
        }
        let mut persistent = false;
        {
            let mut state = self.source.lock();
            if let Some(machine) = state.machine.queue() {
                for &(first, last) in &self.dropped {
                    persistent |= machine.settle_moving(first, last).persistent;
                }
            }
            self.release(&mut state);
        }
        if let Some(recorder) = recorder.filter(|_| persistent && self.source.definition.durable) {
            self.effects.removed(self.source, std::mem::take(&mut self.dropped));
            self.effects.record(recorder);
        }
    }

    fn release(&self, state: &mut QueueGuard<'_>) {
        if let Some(segments) = self.mover.services.segments() {
            paging::release(state, segments);
        }
    }
}

/// Adds the earlier delivery failures of messages that have just entered a queue. Returns their attempts, to be logged.
fn inherit_failures(
    failures: u32,
    state: &mut QueueGuard<'_>,
    (first, count): (Seq, u32),
) -> Vec<AttemptRange> {
    let last = first + Seq::from(count) - 1;
    let Some(queue) = state.machine.queue() else { return Vec::new() };
    queue.inherit_failures(first, last, failures);
    vec![AttemptRange { first, last, attempts: Attempts { failed: failures, acquired: 0 } }]
}
