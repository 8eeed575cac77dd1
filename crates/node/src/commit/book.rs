//! The unfinished commits of one place: the notes that every replica has, and the tickets of its leader.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use posthouse_model::sync::Mutex;
use posthouse_queue::notes::Note;

use super::{CommitId, Head, Part};
use crate::random::Random;

const KEY: &[u8] = b"commit";

/// How long a note is left to its coordinator, and the pause between two attempts to finish it.
const PATIENCE: Duration = Duration::from_secs(1);

/// The lock is a leaf.
#[derive(Default)]
pub(crate) struct Book(Mutex<Pages>);

#[derive(Default)]
struct Pages {
    notes: BTreeMap<CommitId, Entry>,
    /// When each ticket expires.
    tickets: HashMap<CommitId, Instant>,
    /// Commits of which a step is under way.
    busy: HashSet<CommitId>,
}

struct Entry {
    value: Bytes,
    since: Instant,
    swept_at: Instant,
}

/// The right to take a step of a commit, until it is dropped.
pub(super) struct Turn<'a>(&'a Book, CommitId);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.lock().busy.remove(&self.1);
    }
}

/// A note that has outlasted its coordinator's work.
pub(super) struct Overdue {
    pub(super) id: CommitId,
    pub(super) head: Head,
    /// How long this node has had it.
    pub(super) age: Duration,
}

/// Returns the note of a commit; without a head, the one that deletes it.
pub(super) fn note(id: CommitId, head: Option<&Head>, part: Option<&Part>) -> Note {
    // Nothing in them can fail to be written.
    let mut value = head.and_then(|head| serde_json::to_vec(head).ok()).unwrap_or_default();
    if let Some(part) = part {
        value.push(b'\n');
        let _ = serde_json::to_writer(&mut value, part);
    }
    Note { key: [KEY, &id.to_le_bytes()].concat(), value }
}

pub(super) fn read_head(value: &[u8]) -> Option<Head> {
    serde_json::from_slice(value.split(|byte| *byte == b'\n').next()?).ok()
}

pub(super) fn read_part(value: &[u8]) -> Option<Part> {
    serde_json::from_slice(value.splitn(2, |byte| *byte == b'\n').nth(1)?).ok()
}

impl Book {
    /// Applies a note of the place. Notes of other kinds are ignored.
    pub(crate) fn apply(&self, key: &[u8], value: &[u8]) {
        let Some(Ok(id)) = key.strip_prefix(KEY).map(<[u8; 8]>::try_from) else { return };
        let (id, now) = (CommitId::from_le_bytes(id), Instant::now());
        if value.is_empty() {
            self.0.lock().notes.remove(&id);
        } else {
            let entry = Entry { value: Bytes::copy_from_slice(value), since: now, swept_at: now };
            self.0.lock().notes.insert(id, entry);
        }
    }

    /// Replaces the notes by those of a checkpoint or snapshot.
    pub(crate) fn restore<'a>(&self, notes: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        self.0.lock().notes.clear();
        notes.for_each(|(key, value)| self.apply(key, value));
    }

    /// Returns the notes for a checkpoint or snapshot.
    pub(crate) fn notes(&self) -> Vec<Note> {
        let values = self.values().into_iter();
        values.map(|(id, value)| Note { value: value.to_vec(), ..note(id, None, None) }).collect()
    }

    /// The values of all notes.
    pub(super) fn values(&self) -> Vec<(CommitId, Bytes)> {
        self.0.lock().notes.iter().map(|(id, entry)| (*id, entry.value.clone())).collect()
    }

    /// Ends all tickets, because a leadership has ended.
    pub(super) fn revoke_tickets(&self) {
        self.0.lock().tickets.clear();
    }

    /// Returns a new ticket that lasts so long.
    pub(super) fn open(&self, lifetime: Duration) -> CommitId {
        let id = Random::seeded().next_number();
        self.0.lock().tickets.insert(id, Instant::now() + lifetime);
        id
    }

    /// Whether a commit can still be decided.
    pub(super) fn has_ticket(&self, id: CommitId) -> bool {
        self.0.lock().tickets.contains_key(&id)
    }

    /// Uses up a ticket. Returns whether there was one.
    pub(super) fn take_ticket(&self, id: CommitId) -> bool {
        self.0.lock().tickets.remove(&id).is_some()
    }

    /// Begins a step, unless another one of the commit is under way.
    pub(super) fn turn(&self, id: CommitId) -> Option<Turn<'_>> {
        let is_free = self.0.lock().busy.insert(id);
        is_free.then(|| Turn(self, id))
    }

    /// The value of a commit's note.
    pub(super) fn value(&self, id: CommitId) -> Option<Bytes> {
        self.0.lock().notes.get(&id).map(|entry| entry.value.clone())
    }

    /// Lets tickets expire. Returns the notes that are to be finished without their coordinators now.
    pub(super) fn overdue(&self) -> Vec<Overdue> {
        let (pages, now) = (&mut *self.0.lock(), Instant::now());
        pages.tickets.retain(|_, until| *until > now);
        // The note of a step that is under way may not be on disk.
        let due = pages.notes.iter_mut().filter(|(id, _)| !pages.busy.contains(id));
        let due = due.filter(|(_, entry)| entry.swept_at + PATIENCE <= now);
        let overdue = due.filter_map(|(&id, entry)| {
            entry.swept_at = now;
            Some(Overdue { id, head: read_head(&entry.value)?, age: now - entry.since })
        });
        overdue.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::{Batch, Place};

    #[test]
    fn notes_are_stable() {
        let batch = Batch { queues: vec![7], replies_in: None, is_numbered: false, records: Bytes::new() };
        let part = Part { batches: vec![batch], removals: vec![(8, vec![(1, 2)])] };
        let prepared = note(258, Some(&Head::Prepared { decider: Place::Group(3) }), Some(&part));
        assert_eq!(prepared.key, b"commit\x02\x01\0\0\0\0\0\0");
        let expected = concat!(
            r#"{"prepared":{"decider":{"group":3}}}"#,
            "\n",
            r#"{"batches":[{"queues":[7],"replies_in":null,"is_numbered":false,"records":""}],"#,
            r#""removals":[[8,[[1,2]]]]}"#
        );
        assert_eq!(String::from_utf8_lossy(&prepared.value), expected);
        assert_eq!(read_part(&prepared.value).unwrap().removals, part.removals);
        let head = Head::Committed { coordinator: Place::Node(1), others: vec![Place::Node(2)] };
        let committed = note(1, Some(&head), None);
        assert_eq!(committed.value, br#"{"committed":{"coordinator":{"node":1},"others":[{"node":2}]}}"#);

        let book = Book::default();
        let notes = [committed.clone(), prepared.clone(), Note { key: b"bounds".to_vec(), value: vec![1] }];
        book.restore(notes.iter().map(|note| (&note.key[..], &note.value[..])));
        assert_eq!(book.notes(), [committed.clone(), prepared.clone()]);
        book.apply(&prepared.key, &note(258, None, None).value);
        assert_eq!(book.notes(), [committed]);
    }

    #[test]
    fn note_is_not_overdue_while_it_is_being_recorded() {
        let (book, head) = (Book::default(), Head::Committed { coordinator: Place::Node(1), others: vec![] });
        let (turn, Note { key, value }) = (book.turn(7), note(7, Some(&head), None));
        book.apply(&key, &value);
        book.0.lock().notes.values_mut().for_each(|entry| entry.swept_at -= PATIENCE);
        assert!(book.overdue().is_empty() && book.turn(7).is_none());
        drop(turn);
        assert_eq!([book.overdue().len(), book.overdue().len()], [1, 0]);
    }

    #[test]
    fn ticket_ends_with_its_use_its_time_or_its_leadership() {
        let (book, hour) = (Book::default(), Duration::from_secs(3600));
        let [used, expired, kept] = [hour, Duration::ZERO, hour].map(|lifetime| book.open(lifetime));
        assert!(book.take_ticket(used) && !book.take_ticket(used));
        book.overdue();
        assert_eq!([expired, kept].map(|id| book.has_ticket(id)), [false, true]);
        book.revoke_tickets();
        assert!(!book.has_ticket(kept));
    }
}
