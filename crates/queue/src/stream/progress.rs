//! A reader's progress as tracked by its own node, with which it resumes under a new leader of the stream.

use posthouse_model::ids::Seq;

use crate::chunks::ranges::SeqRanges;

/// A reader's progress; empty for a new reader.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Progress {
    /// The number of the next message that it wants, once that is known.
    pub next: Option<Seq>,
    /// The oldest message that it has returned to the next reader of its name.
    pub returned: Option<Seq>,
    /// Messages that it has and has not settled. Only those of named readers matter.
    pub held: SeqRanges,
}

impl Progress {
    /// Records messages delivered to the reader.
    pub fn take(&mut self, first: Seq, last: Seq, is_named: bool) {
        self.next = Some(last + 1);
        if is_named {
            // It may have some already, if another reader of its group was active meanwhile.
            self.held.take_within(first, last);
            self.held.insert(first, last);
        }
    }

    /// Records messages that the reader has settled.
    pub fn settle(&mut self, ranges: &[(Seq, Seq)]) {
        ranges.iter().for_each(|&(first, last)| _ = self.held.take_within(first, last));
    }

    /// Records messages that the reader has requeued for the next reader of its name.
    pub fn give_back(&mut self, ranges: &[(Seq, Seq)]) {
        self.settle(ranges);
        let oldest = ranges.iter().map(|(first, _)| *first);
        self.returned = self.returned.into_iter().chain(oldest).min();
    }
}
