//! Publisher deduplication: publishers number their messages, so that a republished message is stored only once.
//!
//! A message names its publisher in the header `x-stream-publisher-reference` (a long string of up to 255 bytes) and
//! has an ascending number of that publisher in `x-stream-publishing-id` (an integer, not below 0). A message whose
//! number is not above the highest one of its publisher is a duplicate, and is not stored.
//!
//! The numbers are in the messages, so replaying the log recovers them. The stream must persist the highest number only
//! for messages that have left the log, and no higher one: the number of a message that a crash may still lose would
//! make the publisher's retry look like a duplicate. So the highest numbers of messages that are not in a segment yet
//! are tracked separately. A publisher may also name itself beside a batch, whose highest number is then logged with
//! it.
//!
//! A stream remembers the [`PUBLISHERS_MAX`] publishers whose last messages are the newest. That depends only on the
//! messages, so all replicas and every recovery forget the same publishers, and nothing about it is logged.
//!
//! For age or memory, a leader forgets more by logging a *horizon*: all replicas then forget the publishers whose last
//! messages are before it. They must agree, because a forgotten publisher may ask for its number and begin again at 1.

use std::collections::VecDeque;
use std::ops::Range;

use hashbrown::HashMap;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::{FLAG_MOVED, Record};

use super::Stream;
use crate::admission::{Admission, Batch};
use crate::notes::{Horizon, Note};
use crate::publisher_names::{IdleNames, PUBLISHERS_MAX, publishing_of_record};

/// A publisher ages out after it has been idle for between this time and twice as long.
const IDLE_MS: u64 = 30 * 86_400_000;

/// The highest number of a publisher, and the message that had it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Highest {
    id: u64,
    seq: Seq,
}

/// A forgotten publisher, which returns if the message that has displaced it is lost.
#[derive(Clone, Debug)]
struct Displaced {
    by: Seq,
    name: Box<[u8]>,
    recent: VecDeque<Highest>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Publishers {
    /// Per publisher: the highest number in segments, if any, then the highest of each later batch; never empty.
    by_name: HashMap<Box<[u8]>, VecDeque<Highest>, foldhash::fast::FixedState>,
    /// Notes of batches whose messages do not name their publisher, until they are logged.
    pub(super) changed: Vec<Note>,
    idle: IdleNames,
    horizon: Horizon,
    /// The highest horizon that this replica has proposed.
    proposed_below: Seq,
    /// Publishers that were displaced by messages which are not in segments yet, the earliest first.
    displaced: VecDeque<Displaced>,
    /// How many publishers and producers were forgotten for messages that this replica has admitted.
    pub(super) forgotten: u64,
}

/// A publisher as it is shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownPublisher {
    /// Its name.
    pub name: Box<[u8]>,
    /// The highest number it has published.
    pub last_id: u64,
}

impl Publishers {
    pub(super) fn len(&self) -> usize {
        self.by_name.len() + self.displaced.len()
    }

    pub(super) fn restore(&mut self, name: &[u8], id: u64, seq: Seq) {
        self.insert(name, Highest { id, seq }, Seq::MAX);
    }

    /// Applies a horizon, but not beyond `next_seq`: the numbers of lost messages are used again.
    pub(super) fn set_horizon(&mut self, new: Horizon, next_seq: Seq) {
        let horizon = self.horizon.below.max(new.below).min(next_seq);
        self.horizon = Horizon { below: horizon, mark: new.mark.min(next_seq), ..new };
        let stays = |recent: &mut VecDeque<Highest>| {
            recent.retain(|highest| highest.seq >= horizon);
            !recent.is_empty()
        };
        self.by_name.retain(|_, recent| stays(recent));
        self.displaced.retain_mut(|displaced| stays(&mut displaced.recent));
        self.idle = IdleNames::default();
        self.by_name.shrink_to_fit();
    }

    /// Adds a publisher, and forgets the longest idle one if there are too many then.
    fn insert(&mut self, name: &[u8], new: Highest, covered: Seq) {
        if new.seq < self.horizon.below {
            return;
        }
        self.by_name.insert(name.into(), VecDeque::from([new]));
        self.idle.consider(name, new.seq);
        let last_seq = |recent: &VecDeque<Highest>| recent.back().map_or(0, |highest| highest.seq);
        while self.by_name.len() > PUBLISHERS_MAX
            && let Some((name, recent)) = self.idle.remove_longest_idle(&mut self.by_name, last_seq)
        {
            self.displaced.push_back(Displaced { by: new.seq, name, recent });
            self.drop_displaced(covered);
        }
    }

    /// Counts the publisher that the next message of this one displaces, if there is any.
    fn count_displaced_by(&mut self, name: &[u8]) {
        if self.by_name.len() >= PUBLISHERS_MAX && !self.by_name.contains_key(name) {
            self.forgotten += 1;
        }
    }

    /// Notes the publishers of messages that a restart found in the log, or that another replica has accepted.
    pub(super) fn restore_from<'a>(
        &mut self,
        first_seq: Seq,
        records: impl Iterator<Item = Record<'a>>,
        covered: Seq,
    ) {
        for record in records {
            let seq = first_seq + Seq::from(record.delta());
            if seq >= covered
                && record.flags() & FLAG_MOVED == 0
                && let Some((name, id)) = publishing_of_record(&record)
            {
                self.admit(name, Highest { id, seq }, first_seq, covered);
            }
        }
    }

    /// Returns whether a message is new; it is then noted. Messages from `batch` on are in one chunk, so only the last
    /// of them matters; those below `covered` are in segments.
    fn admit(&mut self, name: &[u8], new: Highest, batch: Seq, covered: Seq) -> bool {
        let Some(recent) = self.by_name.get_mut(name) else {
            self.insert(name, new, covered);
            return true;
        };
        match recent.back_mut() {
            Some(last) if last.id >= new.id || new.seq < self.horizon.below => return false,
            Some(last) if last.seq >= batch => {
                *last = new;
                return true;
            }
            _ => {}
        }
        while recent.get(1).is_some_and(|second| second.seq < covered) {
            recent.pop_front();
        }
        recent.push_back(new);
        self.idle.consider(name, new.seq);
        true
    }

    /// Drops the publishers that were displaced by messages below `covered`, which cannot be lost any more.
    pub(super) fn drop_displaced(&mut self, covered: Seq) {
        while self.displaced.pop_front_if(|displaced| displaced.by < covered).is_some() {}
    }

    /// Forgets messages from the number `first` on.
    pub(super) fn forget_from(&mut self, first: Seq) {
        while let Some(Displaced { name, recent, .. }) = self.displaced.pop_back_if(|last| last.by >= first) {
            self.by_name.insert(name, recent);
        }
        self.idle = IdleNames::default();
        self.by_name.retain(|_, recent| {
            while recent.pop_back_if(|highest| highest.seq >= first).is_some() {}
            !recent.is_empty()
        });
    }

    /// Logs the publishers whose last messages are about to be tiered, where no restart would look for them.
    pub(super) fn note_within(&mut self, numbers: &Range<Seq>) {
        self.changed.extend(self.by_name.iter().filter_map(|(name, recent)| {
            let highest = recent.back().filter(|highest| numbers.contains(&highest.seq))?;
            Some(Note::publisher(name, highest.id, highest.seq))
        }));
    }

    /// Notes of the publishers of messages below `covered`.
    pub(super) fn notes(&self, covered: Seq) -> impl Iterator<Item = Note> + '_ {
        let displaced = self.displaced.iter().filter(move |displaced| displaced.by >= covered);
        let displaced = displaced.map(|displaced| (&displaced.name, &displaced.recent));
        let horizon = (self.horizon != Horizon::default()).then(|| self.horizon.note());
        let known = displaced.chain(&self.by_name).filter_map(move |(name, recent)| {
            let highest = recent.iter().rev().find(|highest| highest.seq < covered)?;
            Some(Note::publisher(name, highest.id, highest.seq))
        });
        horizon.into_iter().chain(known)
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Finds the messages that their publishers have published before. The others are noted as published: they must be
    /// added next.
    pub fn admit(&mut self, batch: Batch<'_>, admission: &mut Admission) {
        if self.is_following() {
            // The batch will not enter, so its repetition must not count as a duplicate.
            return;
        }
        // Where nothing is logged, nothing comes back after a crash either.
        let (first, covered) = (self.next_number(), if batch.logged { self.covered() } else { Seq::MAX });
        let mut next = first;
        for (position, record) in (0..).zip(Records::new(batch.records)) {
            if let Some((name, id)) = publishing_of_record(&record) {
                self.publishers.count_displaced_by(name);
                if !self.publishers.admit(name, Highest { id, seq: next }, first, covered) {
                    admission.entered_before.push(position);
                    continue;
                }
            }
            next += 1;
        }
    }

    /// Has all replicas forget all but the `count` most recent publishers, and returns how many that are.
    /// [`Self::take_notes`] has the change. A follower does nothing.
    pub fn keep_publishers(&mut self, count: usize) -> u64 {
        // Proposed messages may still be lost.
        self.move_horizon(count, Horizon { below: self.next_seq(), ..self.publishers.horizon })
    }

    /// Returns whether [`Self::age_publishers`] has work.
    pub fn has_aged_publishers(&self, count: usize, now_ms: u64) -> bool {
        !self.is_following()
            && self.publishers.by_name.len() > count
            && now_ms.saturating_sub(self.publishers.horizon.marked_ms) >= IDLE_MS
    }

    /// Like [`Self::keep_publishers`], but only once in 30 days, and for those that were idle since the last time.
    pub fn age_publishers(&mut self, count: usize, now_ms: u64) {
        if self.has_aged_publishers(count, now_ms) {
            let below = self.publishers.horizon.mark;
            self.move_horizon(count, Horizon { below, mark: self.next_seq(), marked_ms: now_ms });
        }
    }

    /// Logs a horizon, lowered so that `count` publishers stay. Returns how many go.
    fn move_horizon(&mut self, count: usize, mut new: Horizon) -> u64 {
        if self.is_following() || self.publishers.by_name.len() <= count {
            return 0;
        }
        let last = self.publishers.by_name.values().filter_map(VecDeque::back);
        let mut last: Vec<Seq> = last.map(|highest| highest.seq).collect();
        last.sort_unstable();
        let first_kept = last.get(last.len() - count).map_or(Seq::MAX, |seq| *seq);
        // Recovery sees only the last note, which must not be below one that is still proposed.
        new.below =
            new.below.min(first_kept).max(self.publishers.horizon.below).max(self.publishers.proposed_below);
        self.publishers.proposed_below = new.below;
        self.publishers.changed.push(new.note());
        if !self.is_replicated() {
            self.publishers.set_horizon(new, self.next_seq());
        }
        let forgotten = last.partition_point(|seq| *seq < new.below) as u64;
        self.publishers.forgotten += forgotten;
        forgotten
    }

    pub(crate) fn forgotten_publishers(&self) -> u64 {
        self.publishers.forgotten
    }

    /// Returns the highest number of a publisher.
    pub fn publishing_id(&self, name: &[u8]) -> Option<u64> {
        self.publishers.by_name.get(name)?.back().map(|highest| highest.id)
    }

    /// Notes the highest number in a batch of `count` messages that is added next. [`Self::take_notes`] has it.
    pub fn note_publishing_id(&mut self, name: &[u8], id: u64, count: u32) {
        let seq = self.next_number() + Seq::from(count) - 1;
        self.publishers.count_displaced_by(name);
        self.admit_publisher(name, id, seq);
        self.publishers.changed.push(Note::publisher(name, id, seq));
    }

    pub(super) fn admit_publisher(&mut self, name: &[u8], id: u64, seq: Seq) {
        let covered = self.covered();
        self.publishers.admit(name, Highest { id, seq }, seq, covered);
    }

    /// Returns the publishers that are remembered, by name.
    pub fn known_publishers(&self) -> Vec<KnownPublisher> {
        let known = self.publishers.by_name.iter().filter_map(|(name, recent)| {
            Some(KnownPublisher { name: name.clone(), last_id: recent.back()?.id })
        });
        let mut known: Vec<_> = known.collect();
        known.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        known
    }
}
