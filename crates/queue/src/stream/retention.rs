//! Retention of streams.
//!
//! A stream is divided into segments of a declared size. Only whole segments are removed, oldest first, and never the
//! newest. One is removed by size when the later ones alone reach the limit, and by age when all its messages are too
//! old. (These segments are unrelated to segment files.) A segment may also be closed by time. An empty one follows it
//! then, so that all messages can expire or be compacted.

use std::collections::VecDeque;

use posthouse_model::ids::Seq;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::topic::TopicSettings;

/// Default size of a segment in bytes.
const SEGMENT_BYTES: u64 = 500_000_000;

/// Minimum size of a segment; smaller ones would only add overhead.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// Minimum time for which a segment is open, in milliseconds. It bounds how fast their number grows.
const SEGMENT_MS_MIN: u64 = 1000;

/// The retained bytes should span at least this many segments, so that retention stays close to the limit.
const SEGMENTS_MIN: u64 = 8;

/// A segment is about to expire if it begins within so many bytes of the messages that are beyond a limit. Streams take
/// turns at writing, so a segment file holds messages whose ages differ by about as much.
const NEAR_BYTES: u64 = 16 << 20;

/// The oldest messages of a stream that has reached a limit, which retention removes next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiring {
    /// The number after the last of them.
    pub below: Seq,
    /// Dead bytes on the disk that may wait for their removal: as many as they have, up to a segment or 16 MiB,
    /// whichever is more.
    pub waiting_bytes: u64,
}

/// The retention of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of records; the oldest segments go while at least so many remain.
    pub max_bytes: Option<u64>,
    /// Age in milliseconds; segments of which every message is older go.
    pub max_age_ms: Option<u64>,
    /// Bytes from which on a segment is full.
    pub segment_bytes: u64,
    /// Milliseconds after its first message at which a segment is closed.
    pub segment_ms: Option<u64>,
}

impl Limits {
    /// Returns the limits for these settings.
    pub fn of(settings: &QueueSettings) -> Self {
        let topic = &settings.topic;
        let [max_bytes, max_age_ms] = [settings.max_length_bytes, settings.max_age_ms]
            .map(|limit| limit.filter(|_| topic.cleanup.deletes()));
        let usual = max_bytes.map_or(SEGMENT_BYTES, |most| (most / SEGMENTS_MIN).min(SEGMENT_BYTES));
        let segment_bytes = settings.segment_bytes.unwrap_or(usual).max(SEGMENT_BYTES_MIN);
        // Messages that wait for their upload must expire as they would in an object.
        let local_age_ms = settings.local_limits().and_then(|(_, age_ms)| age_ms);
        let expiry =
            max_age_ms.filter(|ms| topic.expires_newest || local_age_ms.is_some_and(|local| local <= *ms));
        let compaction = topic.cleanup.compacts().then_some(TopicSettings::SEGMENT_MS);
        let usual = expiry.map(|ms| ms / SEGMENTS_MIN).into_iter().chain(compaction).min();
        let bounds = [topic.segment_ms.or(usual), expiry, compaction.and(topic.max_lag_ms)];
        let segment_ms = bounds.into_iter().flatten().min().map(|ms| ms.max(SEGMENT_MS_MIN));
        Self { max_bytes, max_age_ms, segment_bytes, segment_ms }
    }
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    first_seq: Seq,
    bytes: u64,
    /// When its first message was received, or the one before if that segment was closed by time; 0 until it was read.
    first_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Retention {
    limits: Limits,
    segments: VecDeque<Segment>,
    bytes: u64,
    /// When the first message of the newest segment was received; 0 if that is not known, none if it is empty.
    opened_ms: Option<u64>,
    /// When the newest message was received; 0 if that is not known.
    last_ms: u64,
}

/// The closed segments that compaction may work on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Closed {
    /// The number after their last message.
    pub(super) end: Seq,
    pub(super) bytes: u64,
    /// The bytes of those with messages that were never compacted.
    pub(super) dirty_bytes: u64,
    /// No such message was received before this time.
    pub(super) dirty_since_ms: Option<u64>,
}

impl Retention {
    /// Creates the state of an empty stream.
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, segments: VecDeque::new(), bytes: 0, opened_ms: None, last_ms: 0 }
    }

    /// Changes the limits. Existing segments are unchanged.
    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub(super) fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the bytes of records in all segments.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Accounts for added messages. Returns whether they began a new segment.
    pub(super) fn added(&mut self, first_seq: Seq, bytes: usize, first_ms: u64) -> bool {
        let bytes = bytes as u64;
        let closed_by_time = self.close_if_due(first_seq, first_ms);
        self.bytes += bytes;
        // A batch may have waited on another node. Its time must not make the messages before it look older.
        self.ended_at(first_ms);
        let first_ms = self.last_ms;
        match self.segments.back_mut() {
            Some(last) if last.bytes < self.limits.segment_bytes => {
                last.bytes += bytes;
                self.opened_ms.get_or_insert(first_ms);
                closed_by_time
            }
            last => {
                let began_another = last.is_some();
                self.segments.push_back(Segment { first_seq, bytes, first_ms });
                self.opened_ms = Some(first_ms);
                began_another
            }
        }
    }

    /// Notes when the last of the messages that were just added was received; 0 if that is not known.
    pub(super) fn ended_at(&mut self, last_ms: u64) {
        self.last_ms = if last_ms == 0 { 0 } else { last_ms.max(self.last_ms) };
    }

    /// Closes the newest segment before `next_seq` if it has been open for long enough. Returns whether it has.
    pub(super) fn close_if_due(&mut self, next_seq: Seq, now_ms: u64) -> bool {
        let times = self.limits.segment_ms.zip(self.opened_ms);
        let is_due = times.is_some_and(|(open_ms, opened_ms)| now_ms.saturating_sub(opened_ms) >= open_ms);
        if is_due {
            let first_ms = if self.last_ms == 0 { now_ms } else { self.last_ms };
            self.segments.push_back(Segment { first_seq: next_seq, bytes: 0, first_ms });
            self.opened_ms = None;
        }
        is_due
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
            let too_much = self.limits.max_bytes.is_some_and(|most| bytes - first.bytes >= most);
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

    /// Returns the segments that go next, if the oldest message is beyond a limit and stays only for the rest of its
    /// segment.
    pub(super) fn expiring(&self, now_ms: u64) -> Option<Expiring> {
        let first_ms = self.segments.front()?.first_ms;
        let age_ms = now_ms.saturating_sub(first_ms);
        let too_old = first_ms > 0 && self.limits.max_age_ms.is_some_and(|most| age_ms > most);
        let excess = self.limits.max_bytes.and_then(|most| self.bytes.checked_sub(most));
        let near = excess.or(too_old.then_some(0))? + NEAR_BYTES;
        let (mut below, mut bytes) = (None, 0);
        for (segment, next) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            if bytes >= near {
                break;
            }
            (below, bytes) = (Some(next.first_seq), bytes + segment.bytes);
        }
        Some(Expiring { below: below?, waiting_bytes: bytes.min(self.limits.segment_bytes.max(NEAR_BYTES)) })
    }

    /// Removes the segments that end at or below `floor`.
    pub(super) fn remove_below(&mut self, floor: Seq) {
        while self.segments.get(1).is_some_and(|second| second.first_seq <= floor) {
            self.bytes -= self.segments.pop_front().map_or(0, |first| first.bytes);
        }
    }

    /// Returns the number at which the oldest segment begins.
    pub(super) fn first_seq(&self) -> Option<Seq> {
        self.segments.front().map(|first| first.first_seq)
    }

    /// Accounts for the new size of the messages `from..to`. Returns false unless they lie in one segment.
    pub(super) fn resize(&mut self, (from, to): (Seq, Seq), before: u64, after: u64) -> bool {
        let last = self.segments.partition_point(|segment| segment.first_seq < to).saturating_sub(1);
        let segment = self.segments.get_mut(last).filter(|it| it.first_seq <= from && it.bytes >= before);
        let Some(segment) = segment else { return false };
        segment.bytes = segment.bytes - before + after;
        self.bytes = self.bytes - before + after;
        true
    }

    /// Sets the sizes of the segments with numbers in `from..to` anew. `bytes_within` measures a range of numbers.
    pub(super) fn recount(&mut self, (from, to): (Seq, Seq), bytes_within: impl Fn(Seq, Seq) -> u64) {
        let mut index = self.segments.partition_point(|segment| segment.first_seq <= from).saturating_sub(1);
        while self.segments.get(index).is_some_and(|segment| segment.first_seq < to) {
            let end = self.segments.get(index + 1).map_or(Seq::MAX, |next| next.first_seq);
            let segment = &mut self.segments[index];
            let bytes = bytes_within(segment.first_seq, end);
            self.bytes = self.bytes - segment.bytes + bytes;
            segment.bytes = bytes;
            index += 1;
        }
    }

    /// Returns the closed segments of which no message is newer than `until_ms`. Those from `clean_below` on were never
    /// compacted.
    pub(super) fn closed(&self, clean_below: Seq, until_ms: u64) -> Closed {
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        let mut closed = Closed::default();
        for (segment, next) in pairs.take_while(|(_, next)| next.first_ms <= until_ms) {
            closed.end = next.first_seq;
            closed.bytes += segment.bytes;
            if next.first_seq > clean_below {
                closed.dirty_bytes += segment.bytes;
                closed.dirty_since_ms.get_or_insert(segment.first_ms);
            }
        }
        closed
    }

    /// Joins the segments below `end` that compaction has left small, unless retention removes them one by one.
    pub(super) fn join_below(&mut self, end: Seq) {
        let is_limited = self.limits.max_age_ms.is_some() || self.limits.max_bytes.is_some();
        let mut joined = VecDeque::<Segment>::new();
        while let Some(segment) = self.segments.pop_front() {
            let is_clean = self.segments.front().is_some_and(|next| next.first_seq <= end);
            let fits = |bytes| !is_limited && bytes + segment.bytes <= self.limits.segment_bytes;
            match joined.back_mut() {
                Some(last) if is_clean && (last.bytes == 0 || fits(last.bytes)) => {
                    last.bytes += segment.bytes
                }
                _ => joined.push_back(segment),
            }
        }
        self.segments = joined;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIEF: Limits = Limits { max_bytes: None, max_age_ms: Some(5), segment_bytes: 1, segment_ms: None };

    impl Retention {
        fn apply(&mut self, now_ms: u64) -> Option<Seq> {
            self.floor_at(now_ms).inspect(|floor| self.remove_below(*floor))
        }
    }

    fn retention(max_bytes: Option<u64>, max_age_ms: Option<u64>) -> Retention {
        let mut retention =
            Retention::new(Limits { max_bytes, max_age_ms, segment_bytes: 100, segment_ms: None });
        for i in 0..10 {
            let began = retention.added(i * 10, 50, 1000 + i * 100);
            assert_eq!(began, i > 0 && i % 2 == 0);
        }
        retention
    }

    #[test]
    fn size_keeps_the_newest_segments() {
        let mut retention = retention(Some(250), None);
        assert_eq!(retention.apply(0), Some(40));
        assert_eq!((retention.bytes(), retention.apply(0)), (300, None));
        assert_eq!(super::tests::retention(Some(0), None).apply(0), Some(80), "the newest stays");
        assert_eq!(super::tests::retention(None, None).apply(u64::MAX), None);
    }

    #[test]
    fn segment_stays_until_the_later_ones_reach_the_limit() {
        let mut retention = Retention::new(retention(Some(100), None).limits);
        retention.added(0, 400, 1);
        retention.added(10, 99, 1);
        assert_eq!(retention.apply(0), None);
        retention.added(20, 1, 1);
        assert_eq!(retention.apply(0), Some(10));
    }

    #[test]
    fn only_a_stream_at_its_limit_has_expiring_segments() {
        let all_closed = Some(Expiring { below: 80, waiting_bytes: 400 });
        assert_eq!(retention(Some(500), None).expiring(0), all_closed);
        assert_eq!(retention(Some(501), None).expiring(0), None);
        assert_eq!([1500, 1501].map(|ms| retention(None, Some(500)).expiring(ms)), [None, all_closed]);
        assert_eq!(retention(None, None).expiring(u64::MAX), None);
    }

    #[test]
    fn second_large_segment_is_expiring_shortly_before_the_first_goes() {
        let segment_bytes = 4 * NEAR_BYTES;
        let limits = Limits { max_bytes: Some(2 * segment_bytes), max_age_ms: None, segment_bytes, ..BRIEF };
        let mut retention = Retention::new(limits);
        let mut after = |seq| {
            retention.added(seq, NEAR_BYTES as usize / 2, 1);
            retention.apply(0);
            retention.expiring(0).map(|expiring| (expiring.below, expiring.waiting_bytes))
        };
        let found: Vec<_> = (0..24).map(&mut after).collect();
        let below = |seq| Some((seq, segment_bytes));
        assert_eq!(
            [14, 15, 21, 22, 23].map(|at| found[at]),
            [None, below(8), below(8), below(16), below(16)]
        );
    }

    #[test]
    fn late_batch_does_not_age_the_messages_before_it() {
        let mut retention = Retention::new(BRIEF);
        retention.added(0, 1, 1000);
        retention.added(1, 1, 100);
        assert_eq!([1005, 1006].map(|ms| retention.apply(ms)), [None, Some(1)]);
    }

    #[test]
    fn age_waits_until_every_message_of_a_segment_is_too_old() {
        let mut retention = retention(None, Some(500));
        assert_eq!(retention.apply(1700), None);
        assert_eq!(retention.apply(1701), Some(20));
        assert_eq!(retention.apply(1 << 40), Some(80));
    }

    #[test]
    fn segment_that_is_closed_by_time_expires_with_its_last_message() {
        let limits = Limits { max_age_ms: Some(5000), segment_bytes: 100, segment_ms: Some(1000), ..BRIEF };
        let mut retention = Retention::new(limits);
        assert!(!retention.added(0, 1, 100) && !retention.added(1, 1, 600));
        assert!(!retention.close_if_due(2, 1099) && retention.close_if_due(2, 1100));
        assert!(!retention.close_if_due(2, 4000), "an empty segment stays open");
        assert!(!retention.added(2, 1, 4000) && retention.added(3, 1, 5000));
        assert_eq!([5600, 5601, 9000, 9001].map(|ms| retention.apply(ms)), [None, Some(2), None, Some(3)]);
    }

    #[test]
    fn unknown_segment_time_is_requested() {
        let mut retention = Retention::new(BRIEF);
        retention.added(0, 1, 0);
        assert_eq!(retention.unknown_time(), None);
        retention.added(7, 1, 0);
        assert_eq!((retention.unknown_time(), retention.apply(1000)), (Some(7), None));
        retention.set_time(7, 900);
        assert_eq!((retention.unknown_time(), retention.apply(1000)), (None, Some(7)));
    }

    #[test]
    fn age_comes_from_the_next_message_when_the_first_is_lost() {
        let mut retention = Retention::new(BRIEF);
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
