//! Transactions of producers. Their messages get offsets at once, and readers stop before the first one that is not
//! decided. Aborted messages stay in their blocks, and readers pass over them. A decision takes no offset.
//!
//! ```text
//! key: kind 10 | the first offset u64    value: the last offset u64 | producer u64     not decided
//! key: kind 11 | the last offset u64     value: the first offset u64                   aborted
//! ```

use std::collections::BTreeSet;

use posthouse_model::ids::Seq;

use super::Stream;
use super::producers::{Known, Refusal};
use super::table::{KIND_ABORTED, KIND_OPEN, KIND_PRODUCER, key_of, number_in, numbers_in, value_of};
use crate::durable::DurableQueue;
use crate::notes::Note;

/// One transaction of a producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Turn {
    /// The producer's id.
    pub producer: u64,
    /// Its epoch. Lower ones are refused from now on.
    pub epoch: u16,
    /// From 1, and higher for each transaction of this producer: a late request cannot touch the next one.
    pub serial: u64,
}

/// Consecutive messages of one transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The number of the first.
    pub first: Seq,
    /// That of the last.
    pub last: Seq,
    /// The id of their producer.
    pub producer: u64,
    /// See [`Turn::serial`].
    pub serial: u64,
}

impl<L: Copy> DurableQueue<L> {
    /// Returns the undecided messages that the note with this key names. Its deletion commits or aborts them.
    pub fn open_run(&self, key: &[u8]) -> Option<Run> {
        let first = number_in(key).filter(|_| key[0] == KIND_OPEN)?;
        let [last, producer] = numbers_in(self.note(key)?)?;
        let serial = Known::read(self.note(&key_of(KIND_PRODUCER, producer))?)?.serial;
        Some(Run { first, last, producer, serial })
    }
}

impl Note {
    /// The note that makes the readers of a stream pass over these messages.
    pub fn aborted(first: Seq, last: Seq) -> Self {
        Self { key: key_of(KIND_ABORTED, last).to_vec(), value: value_of(&[first]) }
    }

    /// Returns the changes to the notes of a stream that abort those of its open transactions which are lost.
    pub fn aborting(notes: &[(&[u8], &[u8])], is_lost: impl Fn(Turn) -> bool) -> Vec<Self> {
        let of_kind = |kind: u8| {
            let found = notes.iter().filter(move |(key, _)| key.first() == Some(&kind));
            found.filter_map(|&(key, value)| Some((number_in(key)?, value)))
        };
        let (mut changes, mut producers) = (Vec::new(), BTreeSet::new());
        for (producer, value) in of_kind(KIND_PRODUCER) {
            let Some(mut known) = Known::read(value) else { continue };
            if known.is_open && is_lost(Turn { producer, epoch: known.epoch, serial: known.serial }) {
                known.is_open = false;
                changes.push(Self { key: key_of(KIND_PRODUCER, producer).to_vec(), value: known.write() });
                producers.insert(producer);
            }
        }
        for (first, value) in of_kind(KIND_OPEN) {
            if let Some([last, producer]) = numbers_in(value)
                && producers.contains(&producer)
            {
                changes.push(Self { key: key_of(KIND_OPEN, first).to_vec(), value: Vec::new() });
                changes.push(Self::aborted(first, last));
            }
        }
        changes
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Lets a producer add transactional batches. May be repeated while the transaction is open.
    ///
    /// # Errors
    /// The producer has a successor, or the transaction has ended.
    pub fn begin_transaction(&mut self, turn: Turn, now_ms: u64) -> Result<(), Refusal> {
        let mut known = self.producer(turn.producer);
        let has_ended = turn.serial < known.serial || turn.serial == known.serial && !known.is_open;
        // A restored coordinator may be behind its partitions. Its producer's next epoch begins anew.
        if turn.epoch < known.epoch || has_ended && turn.epoch == known.epoch {
            return Err(Refusal::Fenced);
        }
        if known.is_open && turn.serial != known.serial {
            // A commit would have arrived before the next transaction began.
            self.decide(turn.producer, false);
        }
        known.raise(turn.epoch);
        (known.is_open, known.serial) = (true, turn.serial);
        self.set_producer(turn.producer, known, now_ms);
        Ok(())
    }

    /// Commits or aborts a transaction, and wakes the readers that it has held up. May be repeated.
    pub fn end_transaction(&mut self, turn: Turn, commits: bool, now_ms: u64, wakes: &mut Vec<W>) {
        let mut known = self.producer(turn.producer);
        if turn.serial < known.serial && turn.epoch <= known.epoch {
            return;
        }
        self.decide(turn.producer, commits && turn.serial == known.serial);
        known.raise(turn.epoch);
        known.fix_next_sequence();
        (known.is_open, known.serial) = (false, turn.serial);
        self.set_producer(turn.producer, known, now_ms);
        self.consumers.wake(u64::MAX, wakes);
    }

    /// Returns the transactions that hold up readers.
    pub fn open_transactions(&self) -> Vec<Turn> {
        let producers: BTreeSet<_> =
            self.table.numbered(KIND_OPEN).into_iter().map(|(_, [_, of])| of).collect();
        let turns = producers.into_iter().map(|producer| {
            let known = self.producer(producer);
            Turn { producer, epoch: known.epoch, serial: known.serial }
        });
        turns.collect()
    }

    fn decide(&mut self, producer: u64, commits: bool) {
        for (first, [last, of]) in self.table.numbered(KIND_OPEN) {
            if of != producer {
                continue;
            }
            self.table.set(&key_of(KIND_OPEN, first), Vec::new());
            if !commits {
                self.table.set(&key_of(KIND_ABORTED, last), value_of(&[first]));
            }
        }
    }

    /// Notes a batch of an open transaction.
    pub(super) fn note_uncommitted(&mut self, producer: u64, first: Seq, count: u32) {
        let begins = match self.table.last(KIND_OPEN) {
            Some((begins, [last, of])) if of == producer && last + 1 == first => begins,
            _ => first,
        };
        self.table.set(&key_of(KIND_OPEN, begins), value_of(&[first + Seq::from(count) - 1, producer]));
    }

    /// Returns the number below which messages are [safe](Self::safe_end) and decided.
    pub fn stable_end(&self) -> Seq {
        let open = self.table.applied_from(KIND_OPEN, 0).next();
        open.map_or(Seq::MAX, |(first, _)| first.max(self.floor)).min(self.safe_end())
    }

    /// Returns whether a message belongs to an aborted transaction.
    pub fn is_aborted(&self, seq: Seq) -> bool {
        self.aborted_from(seq).is_some_and(|(first, _)| first <= seq)
    }

    /// Returns the first and the last number of each aborted run that has any of these numbers.
    pub(crate) fn aborted_within(&self, numbers: &std::ops::Range<Seq>) -> Vec<(Seq, Seq)> {
        let runs =
            std::iter::successors(self.aborted_from(numbers.start), |(_, last)| self.aborted_from(last + 1));
        runs.take_while(|(first, _)| *first < numbers.end).collect()
    }

    /// Returns the first and the last number of the first aborted run that ends at or after `seq`.
    pub(super) fn aborted_from(&self, seq: Seq) -> Option<(Seq, Seq)> {
        let (last, value) = self.table.applied_from(KIND_ABORTED, seq).next()?;
        numbers_in(value).map(|[first]| (first, last))
    }
}
