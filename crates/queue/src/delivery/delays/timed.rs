//! Messages with a delivery time: which ones wait for it, and which were never delivered. Also the other
//! messages that the cursor must skip, so that a backlog without either has one thing to check.

use posthouse_model::ids::Seq;

use crate::chunks::ranges::SeqRanges;
use crate::delivery::delays::due_times::DueTimes;

#[derive(Debug, Default)]
pub(crate) struct Timed {
    /// The messages whose time has not come.
    pub(crate) times: DueTimes,
    /// Messages that were never delivered, though they are before the cursor, or were there before the last start.
    unseen: SeqRanges,
    /// Messages that were [taken ahead](crate::backlog::ahead) of the cursor, and are still in the queue.
    pub(crate) ahead: SeqRanges,
}

/// The next messages of a backlog in which some have delivery times.
pub(crate) enum Next {
    /// Delayed messages.
    Delayed,
    /// Ready messages up to this one; whether they were never delivered, as far as that is known here.
    Ready(Seq, bool),
}

impl Timed {
    /// Returns its memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.times.memory_bytes() + self.unseen.memory_bytes() + self.ahead.memory_bytes()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.times.is_empty() && self.unseen.is_empty() && self.ahead.is_empty()
    }

    /// Forgets that `first..=last` were never delivered.
    pub(crate) fn forget_unseen(&mut self, first: Seq, last: Seq) {
        if !self.unseen.is_empty() {
            self.unseen.take_within(first, last);
        }
    }

    /// Notes that `first..=last` were never delivered.
    pub(crate) fn note_unseen(&mut self, first: Seq, last: Seq) {
        self.forget_unseen(first, last);
        self.unseen.insert(first, last);
    }

    /// Returns the first run in `first..=last` that the cursor skips: delayed messages, or ones that were taken ahead.
    pub(crate) fn first_skipped(&self, first: Seq, last: Seq) -> Option<(Seq, Seq)> {
        let ahead = self.ahead.within(first, last).next();
        let delayed = self.times.runs(first, ahead.map_or(last, |(ahead, _)| ahead)).next();
        delayed.or(ahead)
    }

    /// Returns the last of the delayed messages that follow `first` without a gap; none where that is not delayed.
    pub(crate) fn end_of_delayed(&self, first: Seq) -> Option<Seq> {
        self.times.runs(first, Seq::MAX).next().filter(|run| run.0 == first).map(|run| run.1)
    }

    /// Returns the messages with which `first..=last` begins.
    pub(crate) fn next(&self, first: Seq, last: Seq) -> Next {
        let delayed = self.times.within(first, last).next();
        let last = match delayed {
            Some((seq, _)) if seq == first => return Next::Delayed,
            Some((seq, _)) => seq - 1,
            None => last,
        };
        match self.unseen.within(first, last).next() {
            Some((from, to)) if from == first => Next::Ready(to, true),
            Some((from, _)) => Next::Ready(from - 1, false),
            None => Next::Ready(last, false),
        }
    }
}
