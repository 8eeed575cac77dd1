//! Messages that were taken ahead of the cursor, by consumers with a selector.
//!
//! The cursor stays with the oldest message that was never delivered. Moving it on would leave a range of requeued
//! messages for each gap that a selector makes. Here a message has an entry only until it is removed, and is then a bit
//! of its chunk. Until then it is in the same states as a message before the cursor: unacknowledged, unless it is among
//! the returned or delayed ones. The cursor skips it.

use posthouse_model::ids::Seq;

use crate::backlog::Backlog;
use crate::chunks::Held;

/// [`Backlog::pass_through`] moves the cursor past at most so many other messages.
const PASSED_MAX: u64 = if cfg!(test) { 4 } else { 4096 };

impl<L: Copy> Backlog<L> {
    /// Records that `first..=last` are taken, which are ready and not among the returned messages.
    pub(crate) fn note_ahead(&mut self, first: Seq, last: Seq) {
        self.timed.get_or_insert_default().ahead.insert(first, last);
    }

    /// Forgets `first..=last`, which are removed.
    #[inline]
    pub(crate) fn forget_ahead(&mut self, first: Seq, last: Seq) {
        if let Some(timed) = &mut self.timed {
            timed.ahead.take_within(first, last);
            self.forget_no_times();
        }
    }

    /// Returns whether any of `first..=last` was taken ahead.
    pub(crate) fn has_ahead(&self, first: Seq, last: Seq) -> bool {
        self.timed.as_ref().is_some_and(|timed| timed.ahead.touches(first, last))
    }

    /// Returns the parts of `first..=last` that were not taken ahead.
    pub(crate) fn not_ahead(&self, first: Seq, last: Seq) -> Vec<(Seq, Seq)> {
        let (mut parts, mut next) = (Vec::new(), first);
        for (from, to) in self.timed.iter().flat_map(|timed| timed.ahead.within(first, last)) {
            parts.extend((next < from).then(|| (next, from - 1)));
            next = to + 1;
        }
        parts.extend((next <= last).then_some((next, last)));
        parts
    }

    /// Returns the number from which on no message is unacknowledged or returned.
    pub(crate) fn taken_below(&self) -> Seq {
        let ahead = self.timed.as_ref().and_then(|timed| timed.ahead.last());
        ahead.map_or(self.cursor, |last| self.cursor.max(last + 1))
    }

    /// Returns the number below which no message is ready.
    pub(crate) fn first_ready_bound(&self) -> Seq {
        self.returned.first().map_or(self.cursor, |(first, _)| first.min(self.cursor))
    }

    /// Puts the ready messages in `first..=last` among the returned ones, as if they had been delivered. They may not
    /// be in the open tail.
    pub(crate) fn pass_through(&mut self, first: Seq, last: Seq) {
        if first.saturating_sub(self.cursor) <= PASSED_MAX {
            return self.pass_to(last.saturating_add(1));
        }
        let mut untouched = Vec::new();
        for held in self.chunks.covering(first, last) {
            let mut next = first;
            while let Some((from, to)) = self.untouched_within(held, next, last.saturating_add(1)) {
                untouched.push((from, to));
                next = to + 1;
            }
        }
        for (first, last) in untouched {
            self.note_ahead(first, last);
            self.returned.insert(first, last);
        }
    }

    /// Returns a chunk's first run of ready messages in `first..=last`, which overlaps the chunk. All of the run are
    /// returned ones, or none.
    pub(crate) fn ready_within(&self, held: &Held<L>, first: Seq, last: Seq) -> Option<(Seq, Seq)> {
        let (first, last) = (first.max(held.first_seq), last.min(held.end_seq() - 1));
        let returned = self.returned.within(first, last).next();
        self.untouched_within(held, first, returned.map_or(last + 1, |(first, _)| first)).or(returned)
    }

    /// Returns a chunk's first run in `first..end` that is ready and not among the returned messages.
    fn untouched_within(&self, held: &Held<L>, first: Seq, end: Seq) -> Option<(Seq, Seq)> {
        let (mut next, end) = (first.max(self.cursor).max(held.first_seq), end.min(held.end_seq()));
        while next < end {
            let (first, last) = held.next_live((next - held.first_seq) as u32)?;
            let first = Some(held.first_seq + Seq::from(first)).filter(|&first| first < end)?;
            let last = (held.first_seq + Seq::from(last)).min(end - 1);
            match self.timed.as_ref().and_then(|timed| timed.first_skipped(first, last)) {
                None => return Some((first, last)),
                Some((skipped, _)) if skipped > first => return Some((first, skipped - 1)),
                Some((_, skipped)) => next = skipped + 1,
            }
        }
        None
    }
}
