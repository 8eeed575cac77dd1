//! Publisher deduplication: publishers number their messages, so that a republished message enters a queue only once.
//!
//! As for [streams](crate::stream::publishers), a message's headers have its publisher's name and an ascending number;
//! a message whose number is not above the publisher's highest one is a duplicate. A queue removes messages, so the
//! numbers are stored separately: each batch that changes them logs one note per publisher in the same record, and a
//! crash preserves both or neither.
//!
//! After a refusal, a publisher may continue with higher numbers and resend the refused messages later. So when a
//! higher number enters after a refusal, the numbers in between form a *gap* and count as not entered. Without refusals
//! no gaps are tracked, and a publisher may skip any numbers. Refusals are not logged, so after a restart any number
//! may have been refused.
//!
//! A checkpoint contains only durable state: changes that the log has not synced yet are left out. If they become
//! durable later, their notes are replayed from the log.
//!
//! No publisher is forgotten. When there are too many, new ones are refused.

use std::collections::VecDeque;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use posthouse_model::ids::Lsn;

use crate::notes::{Gaps, Note};
use crate::publisher_names::{PUBLISHERS_MAX, publishers_fit};

/// Maximum gaps per publisher. The lowest is evicted first, because publishers resend refused messages in order.
pub const GAPS_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    by_name: HashMap<Box<[u8]>, Producer, FixedState>,
    names_bytes: usize,
    /// The gaps of all publishers.
    gaps: usize,
    /// Whether unknown publishers may have been refused before a restart.
    was_restarted: bool,
    /// Notes that the log may not have on disk yet, the oldest first.
    pending: VecDeque<Pending>,
}

/// A publisher whose numbers a batch has changed.
#[derive(Clone, Debug)]
struct Pending {
    name: Box<[u8]>,
    /// Which numbers had entered before, if any.
    before: Option<Entered>,
    /// The log's position after the batch; [`Lsn::MAX`] until that is known.
    until: Lsn,
}

/// Which of a publisher's numbers have entered: those up to the highest one that are in no gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entered {
    highest: u64,
    /// Ascending.
    gaps: Gaps,
}

#[derive(Clone, Debug)]
struct Producer {
    /// None while all its messages were refused.
    entered: Option<Entered>,
    /// Between which two numbers above the highest some may have been refused. The second one is [`u64::MAX`] where
    /// that is not known, because of a restart.
    refused: Option<(u64, u64)>,
}

impl Entered {
    fn has(&self, id: u64) -> bool {
        id <= self.highest && self.gap_of(id).is_none()
    }

    fn gap_of(&self, id: u64) -> Option<usize> {
        let at = self.gaps.partition_point(|&(_, last)| last < id);
        self.gaps.get(at).filter(|(first, _)| *first <= id).map(|_| at)
    }

    /// Adds a number that is in a gap.
    fn fill(&mut self, id: u64) {
        let Some(at) = self.gap_of(id) else { return };
        let (first, last) = self.gaps[at];
        let rest = [(first, id.wrapping_sub(1), first < id), (id.wrapping_add(1), last, id < last)];
        let rest = rest.into_iter().filter(|(.., is_some)| *is_some).map(|(first, last, _)| (first, last));
        self.gaps.splice(at..=at, rest);
        self.give_up_lowest();
    }

    fn give_up_lowest(&mut self) {
        if self.gaps.len() > GAPS_MAX {
            self.gaps.remove(0);
        }
    }
}

impl Producer {
    fn gaps(&self) -> usize {
        self.entered.as_ref().map_or(0, |entered| entered.gaps.len())
    }

    /// Records a new number as entered. Unless the queue `refuses`, there are no unknown refusals.
    fn enter(&mut self, id: u64, refuses: bool) {
        if let Some(entered) = self.entered.as_mut().filter(|entered| id <= entered.highest) {
            return entered.fill(id);
        }
        let refused = self.refused.filter(|(_, last)| refuses || *last != u64::MAX);
        let gap = refused.filter(|(first, _)| *first < id).map(|(first, _)| (first, id - 1));
        self.refused =
            self.refused.filter(|(_, last)| *last > id).map(|(first, last)| (first.max(id + 1), last));
        let mut gaps = self.entered.take().map(|entered| entered.gaps).unwrap_or_default();
        gaps.extend(gap);
        self.entered.insert(Entered { highest: id, gaps }).give_up_lowest();
    }

    /// Records that a new number was refused.
    fn refuse(&mut self, id: u64) {
        if self.entered.as_ref().is_none_or(|entered| id > entered.highest) {
            let (first, last) = self.refused.unwrap_or((id, id));
            self.refused = Some((first.min(id), last.max(id)));
        }
    }
}

/// The publishers that a batch has changed, each with its previous state.
pub(crate) type Changed<'a> = Vec<(&'a [u8], Option<Entered>)>;

impl Producers {
    /// Returns whether a publisher is known, or can be remembered.
    pub(crate) fn has_room_for(&self, name: &[u8]) -> bool {
        self.by_name.len() < PUBLISHERS_MAX || self.by_name.contains_key(name)
    }

    /// Returns the same for all publishers of these records together.
    pub(crate) fn fit(&self, records: &[u8]) -> bool {
        publishers_fit(records, self.by_name.len(), |name| self.by_name.contains_key(name))
    }

    /// Returns whether a publisher's number has entered before.
    pub(crate) fn has(&self, name: &[u8], id: u64) -> bool {
        self.by_name.get(name).and_then(|producer| producer.entered.as_ref()).is_some_and(|it| it.has(id))
    }

    /// Records a new number as entered; `refuses` is whether the queue may refuse messages.
    pub(crate) fn enter<'a>(&mut self, name: &'a [u8], id: u64, refuses: bool, changed: &mut Changed<'a>) {
        self.make_known(name);
        let Some(producer) = self.by_name.get_mut(name) else { return };
        if !changed.iter().any(|(known, _)| *known == name) {
            changed.push((name, producer.entered.clone()));
        }
        self.gaps -= producer.gaps();
        producer.enter(id, refuses);
        self.gaps += producer.gaps();
    }

    /// Records that a new number was refused.
    pub(crate) fn refuse(&mut self, name: &[u8], id: u64) {
        self.make_known(name);
        if let Some(producer) = self.by_name.get_mut(name) {
            producer.refuse(id);
        }
    }

    /// Appends the notes of a batch, to be logged in the same record.
    pub(crate) fn log(&mut self, changed: Changed<'_>, notes: &mut Vec<Note>) {
        for (name, before) in changed {
            let Some(entered) = self.by_name.get(name).and_then(|producer| producer.entered.as_ref()) else {
                continue;
            };
            notes.push(Note::entered(name, entered.highest, &entered.gaps));
            self.pending.push_back(Pending { name: name.into(), before, until: Lsn::MAX });
        }
    }

    /// Records that the last notes of [`Self::log`] end at log position `until`, and that the log is durable up to
    /// `durable`.
    pub(crate) fn logged(&mut self, until: Lsn, durable: Lsn) {
        for last in self.pending.iter_mut().rev().take_while(|last| last.until == Lsn::MAX) {
            last.until = until;
        }
        while self.pending.pop_front_if(|first| first.until <= durable).is_some() {}
    }

    /// Records that the queue's replication group has committed a publisher's oldest pending note of [`Self::log`].
    pub(crate) fn note_committed(&mut self, name: &[u8]) {
        if let Some(first) = self.pending.iter().position(|last| *last.name == *name) {
            self.pending.remove(first);
        }
    }

    /// Adds an entry for an unknown publisher.
    fn make_known(&mut self, name: &[u8]) {
        if self.by_name.contains_key(name) {
            return;
        }
        self.names_bytes += name.len();
        let refused = self.was_restarted.then_some((0, u64::MAX));
        let producer = Producer { entered: None, refused };
        self.by_name.insert(name.into(), producer);
    }

    /// Returns the publishers' notes for a checkpoint, given that the log is durable up to `durable`.
    pub(crate) fn notes(&self, durable: Lsn) -> impl Iterator<Item = Note> {
        let mut before: HashMap<&[u8], Option<&Entered>, FixedState> = HashMap::default();
        for last in self.pending.iter().rev().take_while(|last| last.until > durable) {
            before.insert(&last.name, last.before.as_ref());
        }
        self.by_name.iter().filter_map(move |(name, producer)| {
            let entered = before.get(&name[..]).copied().unwrap_or(producer.entered.as_ref())?;
            Some(Note::entered(name, entered.highest, &entered.gaps))
        })
    }

    /// Marks the queue as recovered from an earlier run of the broker.
    pub(crate) fn was_restarted(&mut self) {
        self.was_restarted = true;
    }

    /// Restores a publisher's state after a restart.
    pub(crate) fn restore(&mut self, name: &[u8], highest: u64, gaps: Gaps) {
        self.make_known(name);
        let Some(producer) = self.by_name.get_mut(name) else { return };
        self.gaps = self.gaps - producer.gaps() + gaps.len();
        producer.entered = Some(Entered { highest, gaps });
        producer.refused = highest.checked_add(1).map(|first| (first, u64::MAX));
    }

    /// Returns their memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.by_name.capacity() * size_of::<(Box<[u8]>, Producer)>()
            + self.names_bytes
            + self.gaps * size_of::<(u64, u64)>()
            + self.pending.capacity() * size_of::<Pending>()
    }
}

/// The meaning of a note that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoredNote {
    /// The note has an unknown form.
    Unknown,
    /// The note is valid.
    AsItSays,
    /// The note belongs to a lost batch, which older brokers logged in a separate record. This correction must be
    /// logged before any message, because the next message reuses the lost one's number.
    NotThere(Note),
}
