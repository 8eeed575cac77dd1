//! An index of the times that producers give to their messages. Those are in no order, unlike times of arrival.
//!
//! ```text
//! key:   kind 12 | the first offset of a span u64
//! value: the offset after it u64 | its greatest time, ms u64 | its bytes u64 | its messages with such a time u64
//! ```

use posthouse_model::ids::Seq;

use super::Stream;
use super::table::{KIND_TIMES, key_of, numbers_in, value_of};

/// Bytes of a span, and so about what a search reads.
const SPAN_BYTES: u64 = 8 << 20;

/// The first offset of a span, and the value of its note.
pub(super) type Span = (Seq, [u64; 4]);

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Notes the greatest time of a batch that is added next.
    pub fn note_time(&mut self, greatest_ms: u64, count: u32, bytes: usize) {
        let (first, count, bytes) = (self.next_number(), u64::from(count), bytes as u64);
        let (begins, span) = match self.table.last(KIND_TIMES) {
            Some((begins, [_, ms, size, timed])) if size < SPAN_BYTES => {
                (begins, [first + count, ms.max(greatest_ms), size + bytes, timed + count])
            }
            _ => (first, [first + count, greatest_ms, bytes, count]),
        };
        self.table.set(&key_of(KIND_TIMES, begins), value_of(&span));
    }

    /// Returns an offset before which no producer has given a time of `ms` or later; none if none has at all.
    pub fn first_reaching(&self, ms: u64) -> Option<Seq> {
        let tiered = self.objects().find(|it| it.greatest_ms >= Some(ms)).map(|it| it.numbers.start);
        tiered.or_else(|| self.spans().find(|(_, [_, greatest, ..])| *greatest >= ms).map(|(first, _)| first))
    }

    /// Returns the first offset from `seq` on that is not known to have a producer's time before `ms`.
    pub fn skip_earlier(&self, mut seq: Seq, ms: u64) -> Seq {
        let skip = |seq, (first, [end, greatest, _, timed]): Span| {
            let is_earlier = greatest < ms && end - first == timed;
            if is_earlier && (first..end).contains(&seq) { end } else { seq }
        };
        for object in self.objects_from(seq) {
            if seq < object.numbers.start {
                break;
            } else if object.is_timed && object.greatest_ms < Some(ms) {
                seq = seq.max(object.numbers.end);
            } else if let Some(index) = self.fetched.index(object.numbers.end) {
                // After a restore, the offsets beyond an attached object belong to other messages than its index says.
                seq = index.times.iter().copied().fold(seq, skip).min(object.numbers.end);
            }
        }
        self.spans().fold(seq, skip)
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.table.applied_from(KIND_TIMES, 0).filter_map(|(first, value)| Some((first, numbers_in(value)?)))
    }

    /// Joins the neighbouring spans below `end` that compaction has left small, on this replica alone.
    pub(super) fn join_times_below(&mut self, end: Seq) {
        let mut spans: Vec<_> = self.spans().collect();
        // The leader still changes the last span.
        spans.pop();
        let mut joined: Option<Span> = None;
        for (first, [next, greatest, _, timed]) in
            spans.into_iter().take_while(|(_, [next, ..])| *next <= end)
        {
            let blocks = self.blocks.from(first).take_while(|block| block.end_seq() <= next);
            let bytes: u64 = blocks.map(|block| u64::from(block.bytes)).sum();
            match &mut joined {
                // Recovery has brought back a span that was joined before.
                Some((_, [reached, ..])) if next <= *reached => {}
                Some((begins, span)) if span[2] + bytes <= SPAN_BYTES => {
                    *span = [next, span[1].max(greatest), span[2] + bytes, span[3] + timed];
                    self.table.apply(&key_of(KIND_TIMES, *begins), &value_of(span));
                }
                _ => {
                    joined = Some((first, [next, greatest, bytes, timed]));
                    continue;
                }
            }
            self.table.apply(&key_of(KIND_TIMES, first), &[]);
        }
    }

    pub(super) fn trim_times(&mut self, floor: Seq) {
        self.table.trim(KIND_TIMES, |_, value| numbers_in(value).is_none_or(|[end, _, _, _]| end <= floor));
    }
}
