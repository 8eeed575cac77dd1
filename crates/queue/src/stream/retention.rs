//! Retention of streams.
//!
//! A stream is divided into segments of a declared size. Only whole segments are removed, oldest first, and never the
//! newest. The size and age limits are checked when a segment fills, and periodically. (These segments are unrelated to
//! segment files.)

use std::collections::VecDeque;

use posthouse_model::ids::Seq;
use posthouse_model::queue_settings::QueueSettings;

/// Default size of a segment in bytes.
const SEGMENT_BYTES: u64 = 500_000_000;

/// Minimum size of a segment; smaller ones would only add overhead.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The retained bytes should span at least this many segments, so that retention stays close to the limit.
const SEGMENTS_MIN: u64 = 8;

/// The retention of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of records; the oldest segments go while there are more.
    pub max_bytes: Option<u64>,
    /// Age in milliseconds; segments of which every message is older go.
    pub max_age_ms: Option<u64>,
    /// Bytes from which on a segment is full.
    pub segment_bytes: u64,
}

impl Limits {
    /// Returns the limits for these settings.
    pub(super) fn of(settings: &QueueSettings) -> Self {
        let (max_bytes, max_age_ms) = (settings.max_length_bytes, settings.max_age_ms);
        let usual = max_bytes.map_or(SEGMENT_BYTES, |most| (most / SEGMENTS_MIN).min(SEGMENT_BYTES));
        let segment_bytes = settings.segment_bytes.unwrap_or(usual).max(SEGMENT_BYTES_MIN);
        Self { max_bytes, max_age_ms, segment_bytes }
    }
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    first_seq: Seq,
    bytes: u64,
    /// When its first message was received; 0 until it was read.
    first_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Retention {
    limits: Limits,
    segments: VecDeque<Segment>,
    bytes: u64,
}

impl Retention {
    /// Creates the state of an empty stream.
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, segments: VecDeque::new(), bytes: 0 }
    }

    /// Changes the limits. Existing segments are unchanged.
    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns the bytes of records in all segments.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Accounts for added messages. Returns whether they began a new segment.
    pub(super) fn added(&mut self, first_seq: Seq, bytes: usize, first_ms: u64) -> bool {
        let bytes = bytes as u64;
        self.bytes += bytes;
        match self.segments.back_mut() {
            Some(last) if last.bytes < self.limits.segment_bytes => {
                last.bytes += bytes;
                false
            }
            last => {
                let began_another = last.is_some();
                self.segments.push_back(Segment { first_seq, bytes, first_ms });
                began_another
            }
        }
    }

    /// Notes when the message that begins a segment was received.
    pub(super) fn set_time(&mut self, first_seq: Seq, ms: u64) {
        if let Some(index) = self.index_from(first_seq) {
            self.segments[index].first_ms = ms.max(1);
        }
    }

    /// Moves a segment's start to `next`, because the messages before it are lost; `next_ms` is that message's time of
    /// arrival, if known.
    pub(super) fn begin_later(&mut self, first_seq: Seq, next: Seq, next_ms: u64) {
        let Some(index) = self.index_from(first_seq) else { return };
        if self.segments.get(index + 1).is_some_and(|after| after.first_seq <= next) {
            // Nothing is left of it.
            self.bytes -= self.segments.remove(index).map_or(0, |segment| segment.bytes);
        } else {
            (self.segments[index].first_seq, self.segments[index].first_ms) = (next, next_ms);
        }
    }

    /// Returns the segment that begins with this message.
    fn index_from(&self, first_seq: Seq) -> Option<usize> {
        self.segments.binary_search_by_key(&first_seq, |segment| segment.first_seq).ok()
    }

    /// Returns the message whose time must be known before the age of the oldest segment is known.
    pub(super) fn unknown_time(&self) -> Option<Seq> {
        self.limits.max_age_ms?;
        self.segments.get(1).filter(|second| second.first_ms == 0).map(|second| second.first_seq)
    }

    /// Returns the number of the first message to be kept, if segments before it are too much or too old. A segment is
    /// as old as the message after it.
    pub(super) fn floor_at(&self, now_ms: u64) -> Option<Seq> {
        let (mut floor, mut bytes) = (None, self.bytes);
        for (first, second) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            let too_much = self.limits.max_bytes.is_some_and(|most| bytes > most);
            let age_ms = now_ms.saturating_sub(second.first_ms);
            let too_old = second.first_ms > 0 && self.limits.max_age_ms.is_some_and(|most| age_ms > most);
            if !too_much && !too_old {
                break;
            }
            bytes -= first.bytes;
            floor = Some(second.first_seq);
        }
        floor
    }

    /// Removes the segments that end at or below `floor`.
    pub(super) fn remove_below(&mut self, floor: Seq) {
        while self.segments.get(1).is_some_and(|second| second.first_seq <= floor) {
            self.bytes -= self.segments.pop_front().map_or(0, |first| first.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Retention {
        fn apply(&mut self, now_ms: u64) -> Option<Seq> {
            self.floor_at(now_ms).inspect(|floor| self.remove_below(*floor))
        }
    }

    fn retention(max_bytes: Option<u64>, max_age_ms: Option<u64>) -> Retention {
        let mut retention = Retention::new(Limits { max_bytes, max_age_ms, segment_bytes: 100 });
        for i in 0..10 {
            let began = retention.added(i * 10, 50, 1000 + i * 100);
            assert_eq!(began, i > 0 && i % 2 == 0);
        }
        retention
    }

    #[test]
    fn size_keeps_the_newest_segments() {
        let mut retention = retention(Some(250), None);
        assert_eq!(retention.apply(0), Some(60));
        assert_eq!((retention.bytes(), retention.apply(0)), (200, None));
        assert_eq!(super::tests::retention(Some(0), None).apply(0), Some(80), "the newest stays");
        assert_eq!(super::tests::retention(None, None).apply(u64::MAX), None);
    }

    #[test]
    fn age_waits_until_every_message_of_a_segment_is_too_old() {
        let mut retention = retention(None, Some(500));
        assert_eq!(retention.apply(1700), None);
        assert_eq!(retention.apply(1701), Some(20));
        assert_eq!(retention.apply(1 << 40), Some(80));
    }

    #[test]
    fn unknown_segment_time_is_requested() {
        let mut retention = Retention::new(Limits { max_bytes: None, max_age_ms: Some(5), segment_bytes: 1 });
        retention.added(0, 1, 0);
        assert_eq!(retention.unknown_time(), None);
        retention.added(7, 1, 0);
        assert_eq!((retention.unknown_time(), retention.apply(1000)), (Some(7), None));
        retention.set_time(7, 900);
        assert_eq!((retention.unknown_time(), retention.apply(1000)), (None, Some(7)));
    }

    #[test]
    fn age_comes_from_the_next_message_when_the_first_is_lost() {
        let mut retention = Retention::new(Limits { max_bytes: None, max_age_ms: Some(5), segment_bytes: 1 });
        retention.added(0, 1, 0);
        retention.added(7, 1, 0);
        retention.begin_later(7, 9, 0);
        assert_eq!(retention.unknown_time(), Some(9));
        retention.set_time(9, 900);
        assert_eq!((retention.unknown_time(), retention.apply(1000)), (None, Some(9)));
        retention.added(12, 1, 990);
        retention.begin_later(9, 12, 990);
        assert_eq!((retention.bytes(), retention.segments.len()), (1, 1), "an empty segment is removed");
    }
}
