//! Admission of published batches into a queue that remembers publishers' sequence numbers, or has a deduplication
//! window.
//!
//! A message that has entered before is skipped before it reaches the queue or the log; the others may exceed the
//! capacity. Both are decided per message and in order, because each admitted message reduces the capacity for the
//! next.

pub mod deduplication_window;
pub(crate) mod duplicates;
pub mod limits;
pub mod publisher_numbers;
pub(crate) mod values;

use posthouse_model::ids::Lsn;
use posthouse_model::message::chunk::Records;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::Record;

use crate::admission::deduplication_window::{DeduplicationWindow, Stamp};
use crate::admission::publisher_numbers::{Changed, RestoredNote};
use crate::notes::{Note, name_of_publisher};
use crate::publisher_names::publishing_in;
use crate::queue::Queue;
use crate::topology::duplicate_marks::DuplicateMark;

/// Messages that are published together.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// Their records.
    pub records: &'a [u8],
    /// Whether the admitted messages are logged.
    pub logged: bool,
    /// Whether messages may be refused; false if they were batched before the limit was set.
    pub may_refuse: bool,
    /// Whether they come straight from publishers that number them, so that the numbers in their sections count.
    pub is_numbered: bool,
    /// The time of arrival, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The decision of a queue on a batch. Positions are those within its records, ascending.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Admission {
    /// Messages that have entered before.
    pub entered_before: Vec<u32>,
    /// Messages for which there is no capacity.
    pub refused: Vec<u32>,
    /// Notes to log in the same record as the admitted messages.
    pub notes: Vec<Note>,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Decides on a batch, for queues that deduplicate published messages. The messages that are admitted must be added
    /// next; then [`Self::admitted`] must follow.
    pub fn admit(&mut self, batch: Batch<'_>, admission: &mut Admission) {
        if self.is_following() {
            return;
        }
        if self.producers.is_none() && self.window.is_none() && !batch.is_numbered {
            return;
        }
        let mut capacity = self.capacity_of_refusing().filter(|_| batch.may_refuse);
        let (mut changed, mut arrived) = (Changed::new(), Vec::new());
        for (position, record) in (0..).zip(Records::new(batch.records)) {
            let publishing =
                publishing_in(&record, self.settings().publisher_deduplication, batch.is_numbered);
            if publishing.is_some() && self.producers.is_none() {
                // Nobody has noted what an earlier run or leader refused.
                self.was_restarted();
            }
            let mark = self.window.as_ref().and_then(|_| mark_of(&record));
            if self.has_entered(publishing, mark, batch.now_ms) {
                admission.entered_before.push(position);
                continue;
            }
            let fits = capacity.as_mut().is_none_or(|capacity| capacity.take(record.body().len() as u64));
            if !fits {
                admission.refused.push(position);
            }
            if let Some((producers, (name, id))) = self.producers.as_mut().zip(publishing) {
                match fits {
                    true => producers.enter(name, id, capacity.is_some(), &mut changed),
                    false => producers.refuse(name, id),
                }
            }
            if let Some(mark) = mark.filter(|_| fits) {
                arrived.extend(self.enter_window(mark, batch.now_ms));
            }
        }
        if let Some(producers) = &mut self.producers {
            // An excess from release 0.4 shrinks gradually, so that the batch's record stays small.
            let forgotten_max = 2 * changed.len();
            if batch.logged {
                producers.log(changed, &mut admission.notes);
            }
            producers.forget_expired(batch.now_ms, batch.logged.then_some(&mut admission.notes));
            let forgotten =
                producers.forget_idle(forgotten_max, batch.logged.then_some(&mut admission.notes));
            if forgotten > 0 {
                self.common.removed_counts.publishers += forgotten;
            }
        }
        if let Some(window) = &mut self.window {
            admission.notes.extend(settle(window, arrived, batch.logged));
        }
    }

    /// Returns whether a message is a duplicate: by its publisher's number, or by a value that is in the window or
    /// still in the queue.
    fn has_entered(
        &mut self,
        publishing: Option<(&[u8], u64)>,
        mark: Option<DuplicateMark>,
        now_ms: u64,
    ) -> bool {
        if let Some((producers, (name, id))) = self.producers.as_mut().zip(publishing)
            && producers.has(name, id)
        {
            return true;
        }
        let Some((window, DuplicateMark { value, .. })) = self.window.as_ref().zip(mark) else {
            return false;
        };
        let is_known = window.is_known(value, now_ms)
            || self.common.values.as_ref().is_some_and(|values| values.has(value));
        self.common.removed_counts.duplicate += u64::from(is_known);
        is_known
    }

    fn enter_window(&mut self, mark: DuplicateMark, now_ms: u64) -> Option<(u128, Stamp)> {
        let (window, size_and_time) = self.window.as_mut().zip(self.common.settings.window_limits())?;
        Some((mark.value, window.enter(mark, size_and_time, now_ms)?))
    }

    /// Records that the last admitted messages end at log position `until`, and that the log is durable up to
    /// `durable`. That proves nothing for a replicated queue, whose notes stay pending until its group commits them.
    pub fn admitted(&mut self, until: Lsn, durable: Lsn) {
        if self.is_replicated() {
            return;
        }
        if let Some(producers) = &mut self.producers {
            producers.logged(until, durable);
        }
        if let Some(window) = &mut self.window {
            window.logged(until, durable);
        }
    }

    /// Records that a note of [`Admission::notes`] is committed, together with its messages.
    pub(crate) fn note_committed(&mut self, key: &[u8]) {
        if Note::is_of_values(key) {
            if let Some(window) = &mut self.window {
                window.note_committed();
            }
        } else if let Some((producers, name)) = self.producers.as_mut().zip(name_of_publisher(key)) {
            producers.note_committed(name);
        }
    }

    /// Returns the notes for a checkpoint beside the messages, when the log is on disk up to `durable`.
    pub fn notes(&self, durable: Lsn, now_ms: u64) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Some(producers) = &self.producers {
            notes.extend(producers.notes(durable));
        }
        if let Some(window) = &self.window {
            notes.extend(window.notes(durable, now_ms));
        }
        notes.extend(self.common.amendments.iter().flat_map(|amendments| amendments.notes()));
        notes
    }

    /// See [`DeduplicationWindow::expire`].
    pub fn expire_window(&mut self, now_ms: u64) {
        if let Some(window) = &mut self.window {
            window.expire(now_ms);
        }
    }

    /// Forgets all but the `count` most recent publishers, and returns how many that were. Nothing is logged: only the
    /// leader looks for duplicates, and a later leader that still knows a publisher merely finds more of them.
    pub fn keep_publishers(&mut self, count: usize) -> u64 {
        let forgotten = self.producers.as_mut().map_or(0, |producers| producers.keep(count));
        self.common.removed_counts.publishers += forgotten;
        forgotten
    }

    /// Marks the queue as recovered from an earlier run of the broker.
    pub fn was_restarted(&mut self) {
        self.producers.get_or_insert_default().was_restarted();
    }

    /// Restores a publisher's note. Called in key order, after all messages are restored.
    pub fn remember_producer(&mut self, key: &[u8], value: &[u8]) -> RestoredNote {
        if let Some((name, highest, gaps)) = Note::read_entered(key, value) {
            self.producers.get_or_insert_default().restore(name, highest, gaps);
            return RestoredNote::AsItSays;
        }
        if let Some((name, stamp)) = Note::read_activity(key, value) {
            self.producers.get_or_insert_default().restore_stamp(name, stamp);
            return RestoredNote::AsItSays;
        }
        let Some((name, id, first_seq, before)) = Note::read_producer(key, value) else {
            return RestoredNote::Unknown;
        };
        let is_there = first_seq < self.first.next_seq();
        if let Some(highest) = if is_there { Some(id) } else { before } {
            self.producers.get_or_insert_default().restore(name, highest, Vec::new());
        }
        match before {
            _ if is_there => RestoredNote::AsItSays,
            Some(before) => RestoredNote::NotThere(Note::producer(name, before, 0, None)),
            None => RestoredNote::NotThere(Note { key: key.to_vec(), value: Vec::new() }),
        }
    }

    /// Restores the deduplication window from the keys and values of notes, as far as the queue's settings allow.
    /// Returns the number of notes of an unknown form.
    pub fn remember_values<'a>(&mut self, notes: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> usize {
        let everything =
            posthouse_model::exchange::arguments::WindowLimits { size: usize::MAX, ttl_ms: None };
        self.window.get_or_insert_default().remember(notes, everything, 0)
    }
}

fn mark_of(record: &Record<'_>) -> Option<DuplicateMark> {
    // Stored headers were validated on arrival.
    DuplicateMark::of(HeaderView::parse(record.header()).ok()?)
}

/// Marks values as accepted. Returns their notes for the log.
fn settle(window: &mut DeduplicationWindow, arrived: Vec<(u128, Stamp)>, logged: bool) -> Option<Note> {
    if logged {
        return window.log(arrived);
    }
    arrived.into_iter().for_each(|(value, stamp)| window.arrived(value, stamp));
    None
}
