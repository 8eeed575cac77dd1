//! Takes the records of a journal apart into what a mirror applies at once, what it holds, and its
//! [trace](crate::engine::trace).

use posthouse_model::ids::QueueId;
use posthouse_model::queue_record::{Payload, QueueRecord};

use super::{BOOK, Held, Mirror, Queues, Slot, Stored};
use crate::engine::restoring::{Result, UNREADABLE};
use crate::engine::trace::{self, Trace, Tracer, goes_with_messages};
use crate::journal::DEFINITIONS;
use crate::wal::{LogRecord, Stage};

const EVENTS: u8 = 2;
const NOTED_UP_TO: u8 = 3;

/// One record of a journal on its way into the queues.
struct Arrival<'a> {
    slot: Slot,
    /// It is read again, and its notes would take back later ones.
    is_repeated: bool,
    has_applied_notes: bool,
    tracer: Tracer,
    held: &'a mut Vec<Held>,
}

impl Mirror {
    /// Whether a source has events after a position.
    pub fn has_trace(&self, slot: Slot, after: u64) -> bool {
        self.queues.traced.range((slot, after + 1)..=(slot, u64::MAX)).next().is_some()
    }

    /// Returns those events.
    ///
    /// # Errors
    /// This version cannot read them.
    pub fn trace(&self, slot: Slot, after: u64) -> Result<Trace> {
        let mut all = Trace::new();
        for &(_, end) in self.queues.traced.range((slot, after + 1)..=(slot, u64::MAX)) {
            let events = self.queues.in_book(&key_of_events(slot, end)).and_then(trace::decode);
            all.extend(events.ok_or(UNREADABLE)?.into_iter().map(|event| (end, event)));
        }
        Ok(all)
    }

    /// Drops the events of a source up to a position, to which all is applied and committed.
    pub fn forget_trace(&mut self, slot: Slot, up_to: u64) {
        self.queues.forget_trace(&mut self.store.wal.stage(), slot, up_to);
    }
}

impl Queues {
    /// Takes the record of a source that ends at `end`. A crash leaves all or nothing of that.
    pub(super) fn receive(
        &mut self,
        stage: &mut Stage<'_>,
        (slot, end): (Slot, u64),
        record: LogRecord<'_>,
        held: &mut Vec<Held>,
    ) -> Stored {
        let noted_up_to = self.in_book(&key_of_progress(slot)).and_then(<[u8]>::first_chunk);
        let is_repeated = noted_up_to.is_some_and(|position| end <= u64::from_le_bytes(*position));
        let mut arrival =
            Arrival { slot, is_repeated, has_applied_notes: false, tracer: Tracer::default(), held };
        stage.begin_whole();
        let done = self.take(stage, record, &mut arrival);
        if !is_repeated && !arrival.tracer.events.is_empty() {
            self.traced.insert((slot, end));
            self.note_in_book(stage, &key_of_events(slot, end), &trace::encode(&arrival.tracer.events));
        }
        if arrival.has_applied_notes {
            self.note_in_book(stage, &key_of_progress(slot), &end.to_le_bytes());
        }
        stage.end_whole();
        done
    }

    fn take(&mut self, stage: &mut Stage<'_>, record: LogRecord<'_>, arrival: &mut Arrival<'_>) -> Stored {
        let slot = arrival.slot;
        match record {
            LogRecord::Enqueue(entered) => {
                arrival.tracer.enter(&entered);
                let targets: Vec<_> = entered
                    .targets()
                    .map(|(queue, first)| (self.new_id(stage, slot, queue), first))
                    .collect();
                stage.enqueue(&targets, entered.count(), Payload::Copy(entered.records()));
                self.replay.apply(LogRecord::Enqueue(entered.with_targets(&targets, &mut Vec::new())))?;
            }
            LogRecord::Move { entered, source, removed } => {
                self.change(stage, source, removed, arrival);
                self.take(stage, LogRecord::Enqueue(entered), arrival)?;
            }
            LogRecord::Queue { queue, record } => self.change(stage, queue, record, arrival),
            LogRecord::QueueDeleted { queue } => arrival.held.push((slot, queue, None)),
            LogRecord::Group(group) => {
                // All of them, even after one has failed to page out: the log gets the whole group.
                let results: Vec<_> =
                    group.records().map(|record| self.take(stage, record, arrival)).collect();
                return results.into_iter().collect();
            }
            // No journal has these.
            LogRecord::Raft { .. } => {}
        }
        Ok(())
    }

    fn change(
        &mut self,
        stage: &mut Stage<'_>,
        queue: QueueId,
        record: QueueRecord<'_>,
        arrival: &mut Arrival<'_>,
    ) {
        let slot = arrival.slot;
        if queue != DEFINITIONS {
            let before = || Some(&self.replay.queues().get(self.ids.get(&(slot, queue))?)?.state);
            arrival.tracer.change(queue, &record, before);
        }
        if queue == DEFINITIONS || !goes_with_messages(queue, &record) {
            arrival.held.extend(record.into_owned().map(|record| (slot, queue, Some(record))));
        } else if !arrival.is_repeated {
            let id = self.new_id(stage, slot, queue);
            stage.record(id, record.clone());
            self.replay.change(id, record);
            arrival.has_applied_notes = true;
        }
    }

    fn in_book(&self, key: &[u8]) -> Option<&[u8]> {
        self.replay.queues().get(&BOOK)?.state.note(key)
    }

    fn forget_trace(&mut self, stage: &mut Stage<'_>, slot: Slot, up_to: u64) {
        for (_, end) in self.traced.extract_if((slot, 0)..=(slot, up_to), |_| true).collect::<Vec<_>>() {
            self.note_in_book(stage, &key_of_events(slot, end), &[]);
        }
    }

    /// Forgets the positions of a source, whose slot may be used again.
    pub(super) fn forget_source(&mut self, stage: &mut Stage<'_>, slot: Slot) {
        self.forget_trace(stage, slot, u64::MAX);
        if self.in_book(&key_of_progress(slot)).is_some() {
            self.note_in_book(stage, &key_of_progress(slot), &[]);
        }
    }
}

fn key_of_progress(slot: Slot) -> [u8; 5] {
    let mut key = [NOTED_UP_TO; 5];
    key[1..].copy_from_slice(&slot.to_le_bytes());
    key
}

fn key_of_events(slot: Slot, end: u64) -> Vec<u8> {
    [&[EVENTS][..], &slot.to_le_bytes(), &end.to_le_bytes()].concat()
}

pub(super) fn read_key_of_events(key: &[u8]) -> Option<(Slot, u64)> {
    let (slot, end) = key.strip_prefix(&[EVENTS])?.split_first_chunk()?;
    Some((Slot::from_le_bytes(*slot), u64::from_le_bytes(end.try_into().ok()?)))
}
