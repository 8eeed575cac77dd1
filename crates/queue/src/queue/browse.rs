//! Browses messages without taking them: no position, flag or count changes.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Received;
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::support::sort::ColdSort;

use crate::backlog::Backlog;
use crate::chunks::{Held, PageState};
use crate::delivery::groups::Groups;
use crate::queue::Queue;

/// A chunk with messages to look at. It is valid for as long as the queue's lock is held; later the messages may have
/// been taken or settled, and the chunk may have moved to another segment.
#[derive(Clone, Debug)]
pub struct ChunkView<L> {
    /// Identifies the chunk within its queue.
    pub first_seq: Seq,
    /// Where its bytes are.
    pub page_state: PageState<L>,
    /// When its messages were received.
    pub received: Received,
    /// The ready and delayed ones among its messages, or the unacknowledged ones if these are looked at.
    pub ready: Vec<MessageRun>,
}

/// Which messages are looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Which {
    /// Ready and delayed messages.
    #[default]
    Ready,
    /// Delivered messages that are not settled.
    Unacknowledged,
}

/// Consecutive messages that are ready, or will be at the same time, or are unacknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageRun {
    /// The first one's number.
    pub first: Seq,
    /// The last one's number.
    pub last: Seq,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
    /// When they are ready, if they wait for that; in milliseconds since the Unix epoch.
    pub delayed_until_ms: Option<u64>,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the number of the message that `skip` others precede; `None` when there are not so many.
    pub fn nth(&mut self, which: Which, skip: u64) -> Option<Seq> {
        let mut left = skip;
        (0..self.backlog_count()).find_map(|rank| {
            self.in_backlog(self.backlog_at(rank), |backlog, common| {
                backlog.nth(which, &mut left, common.groups.as_deref())
            })
        })
    }

    /// Returns the next chunks with messages from number `from` on: first of that message's backlog, then of those that
    /// are served after it. Stops when their records exceed `most` bytes, where `bytes_of` returns a block's size;
    /// returns at least one chunk if any is left.
    pub fn peek(
        &mut self,
        which: Which,
        from: Seq,
        most: usize,
        bytes_of: impl Fn(L) -> usize,
    ) -> Vec<ChunkView<L>> {
        let (mut peeked, mut bytes, mut has_begun) = (Vec::new(), 0, false);
        self.in_each_backlog(|backlog, common| {
            let is_first = backlog.number() == backlog_of(from);
            has_begun |= is_first;
            if has_begun {
                let from = if is_first { from } else { 0 };
                let limit = Limit { most, bytes_of: &bytes_of, bytes: &mut bytes };
                backlog.peek(which, from, limit, &mut peeked, common.groups.as_deref());
            }
        });
        peeked
    }

    /// As [`Self::peek`], of one backlog; and whether more is left in it.
    pub fn peek_backlog(
        &mut self,
        backlog: u8,
        from: Seq,
        most: usize,
        bytes_of: impl Fn(L) -> usize,
    ) -> (Vec<ChunkView<L>>, bool) {
        let (mut peeked, mut bytes) = (Vec::new(), 0);
        let more = self.in_backlog(backlog, |backlog, common| {
            let limit = Limit { most, bytes_of: &bytes_of, bytes: &mut bytes };
            backlog.peek(Which::Ready, from, limit, &mut peeked, common.groups.as_deref())
        });
        (peeked, more)
    }
}

/// How many bytes of records are looked at together.
struct Limit<'a, F> {
    most: usize,
    /// Returns the size of a block in a segment.
    bytes_of: &'a F,
    /// Bytes browsed so far.
    bytes: &'a mut usize,
}

impl<L: Copy> Backlog<L> {
    /// As [`Queue::nth`]; `left` is how many are left to be skipped.
    fn nth(&mut self, which: Which, left: &mut u64, groups: Option<&Groups>) -> Option<Seq> {
        self.close_tail();
        for held in self.held() {
            let untouched =
                held.first_seq >= self.cursor && !self.has_ahead(held.first_seq, held.end_seq() - 1);
            let ready = if which == Which::Ready { u64::from(held.live) } else { 0 };
            if untouched && ready <= *left {
                *left -= ready;
                continue;
            }
            for ready in self.meant_in(which, held, groups) {
                let count = ready.last - ready.first + 1;
                if *left < count {
                    return Some(ready.first + *left);
                }
                *left -= count;
            }
        }
        None
    }

    /// As [`Queue::peek`]; returns whether more is left.
    fn peek(
        &mut self,
        which: Which,
        from: Seq,
        limit: Limit<'_, impl Fn(L) -> usize>,
        peeked: &mut Vec<ChunkView<L>>,
        groups: Option<&Groups>,
    ) -> bool {
        self.close_tail();
        let mut index = self.chunks.index_at_or_after(from);
        while let Some(held) = self.chunks.get(index) {
            index += 1;
            let mut ready = self.meant_in(which, held, groups);
            ready.retain(|run| run.last >= from);
            if let Some(first) = ready.first_mut() {
                first.first = first.first.max(from);
                *limit.bytes += held.page_state.record_bytes(limit.bytes_of);
                if *limit.bytes > limit.most && !peeked.is_empty() {
                    return true;
                }
                let (first_seq, page_state, received) =
                    (held.first_seq, held.page_state.clone(), held.received);
                peeked.push(ChunkView { first_seq, page_state, received, ready });
            }
        }
        false
    }

    /// Returns the messages of a chunk that `which` selects, in order.
    fn meant_in(&self, which: Which, held: &Held<L>, groups: Option<&Groups>) -> Vec<MessageRun> {
        match which {
            Which::Ready => self.ready_in(held, groups),
            Which::Unacknowledged => self.unacked_in(held, groups),
        }
    }

    /// Returns a chunk's messages that are neither settled, ready nor delayed. By the backlog's invariant they are
    /// unacknowledged.
    pub(crate) fn unacked_in(&self, held: &Held<L>, groups: Option<&Groups>) -> Vec<MessageRun> {
        let mut unacked = Vec::new();
        let mut add = |first: Seq, end: Seq| {
            if first < end {
                unacked.push(MessageRun { first, last: end - 1, redelivered: false, delayed_until_ms: None });
            }
        };
        let end = self.taken_below().min(held.end_seq());
        let mut others = self.ready_in(held, groups).into_iter().peekable();
        let (mut next, mut from) = (held.first_seq, 0);
        while let Some((first, last)) = held.next_live(from) {
            from = last + 1;
            next = next.max(held.first_seq + Seq::from(first));
            let run_end = end.min(held.first_seq + Seq::from(last) + 1);
            if next >= end {
                break;
            }
            while let Some(other) = others.next_if(|other| other.first < run_end) {
                add(next, other.first);
                next = next.max(other.last + 1);
            }
            add(next, run_end);
        }
        unacked
    }

    /// Returns a chunk's messages that are ready or delayed, in order.
    pub(super) fn ready_in(&self, held: &Held<L>, groups: Option<&Groups>) -> Vec<MessageRun> {
        let mut ready = Vec::new();
        let returned = self.returned.within(held.first_seq, held.end_seq() - 1);
        for (first, last) in returned {
            match groups {
                None => self.split_repeated(first, last, true, &mut ready),
                Some(groups) => ready.extend((first..=last).map(|seq| {
                    let redelivered = !groups.is_passed(seq) || seq < self.redelivered_below;
                    let redelivered = self.repeated_run(seq, seq, redelivered).0;
                    MessageRun { first: seq, last: seq, redelivered, delayed_until_ms: None }
                })),
            }
        }
        let retries = self.delays.iter().flat_map(|delays| delays.within(held.first_seq, held.end_seq() - 1));
        let timed =
            self.timed.iter().flat_map(|timed| timed.times.ranges(held.first_seq, held.end_seq() - 1));
        let waiting = |redelivered| {
            move |DelayRange { first, last, due_ms }| MessageRun {
                first,
                last,
                redelivered,
                delayed_until_ms: Some(due_ms),
            }
        };
        ready.extend(retries.map(waiting(true)));
        ready.extend(timed.map(waiting(false)));
        let mut next = self.cursor.clamp(held.first_seq, held.end_seq()) - held.first_seq;
        while let Some((first, last)) = self.next_untouched(held, next as u32) {
            let (first, last) = (held.first_seq + Seq::from(first), held.first_seq + Seq::from(last));
            let below = self.redelivered_below.clamp(first, last + 1);
            if first < below {
                self.split_repeated(first, below - 1, true, &mut ready);
            }
            if below <= last {
                self.split_repeated(below, last, false, &mut ready);
            }
            next = last + 1 - held.first_seq;
        }
        if self.delays.is_some() || self.timed.is_some() {
            ready.cold_sort_by_key(|run| run.first);
        }
        ready
    }

    /// Appends ready messages, with separate runs for those that were never delivered.
    fn split_repeated(&self, first: Seq, last: Seq, is_repeated: bool, ready: &mut Vec<MessageRun>) {
        let mut next = first;
        while next <= last {
            let (redelivered, end) = self.repeated_run(next, last, is_repeated);
            ready.push(MessageRun { first: next, last: end, redelivered, delayed_until_ms: None });
            next = end + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use posthouse_model::message::chunk::ChunkBuilder;

    use crate::chunks::Persistence;
    use crate::delivery::run::Limits;
    use crate::queue::Queue;
    use crate::queue::browse::*;

    type TestQueue = Queue<u32, u32>;

    fn push(queue: &mut TestQueue, count: u32) {
        let mut builder = ChunkBuilder::default();
        (0..count).for_each(|_| builder.push(0, 0, b"\0\x01q", b"", b"x"));
        queue.push_shared(0, Arc::new(builder.finish()), Persistence::Transient, 0, &mut Vec::new());
    }

    /// All ready messages, a chunk at a time.
    fn seen(queue: &mut TestQueue) -> Vec<(Seq, bool)> {
        let (mut all, mut from) = (Vec::new(), 0);
        loop {
            let peeked = queue.peek(Which::Ready, from, 1, |_| 1);
            let Some(last) = peeked.last().and_then(|chunk_view| chunk_view.ready.last()) else { return all };
            from = last.last + 1;
            for run in peeked.iter().flat_map(|chunk_view| &chunk_view.ready) {
                all.extend((run.first..=run.last).map(|seq| (seq, run.redelivered)));
            }
        }
    }

    fn take(queue: &mut TestQueue, messages: u32) {
        queue.take_any(Limits { messages, bytes: usize::MAX }, false, &mut Vec::new());
    }

    #[test]
    fn browsing_shows_ready_messages_in_delivery_order_without_taking_them() {
        let mut queue = TestQueue::default();
        push(&mut queue, 4);
        push(&mut queue, 4);
        take(&mut queue, 6);
        queue.requeue_failed(1, 2, &mut Vec::new());
        queue.requeue_failed(5, 5, &mut Vec::new());
        queue.settle(0, 0);
        let expected = [(1, true), (2, true), (5, true), (6, false), (7, false)];
        for _ in 0..2 {
            assert_eq!(seen(&mut queue), expected);
            assert_eq!((queue.ready(), queue.unacked()), (5, 2));
        }
        let places: Vec<Option<Seq>> = (0..6).map(|skip| queue.nth(Which::Ready, skip)).collect();
        assert_eq!(places, [Some(1), Some(2), Some(5), Some(6), Some(7), None]);
    }

    /// Returns the unacknowledged messages, found by their places and by looking at one chunk after the other.
    fn unacked(queue: &mut TestQueue) -> Vec<Seq> {
        let places: Vec<Seq> = (0..).map_while(|skip| queue.nth(Which::Unacknowledged, skip)).collect();
        let (mut all, mut from) = (Vec::new(), 0);
        while let [ref chunk_view, ..] = queue.peek(Which::Unacknowledged, from, 1, |_| 1)[..] {
            all.extend(chunk_view.ready.iter().flat_map(|run| run.first..=run.last));
            from = all.last().unwrap() + 1;
        }
        assert_eq!(places, all);
        assert_eq!(queue.unacked(), all.len() as u64);
        all
    }

    #[test]
    fn unacknowledged_messages_are_neither_ready_nor_settled() {
        const NONE: [Seq; 0] = [];
        let mut queue = TestQueue::default();
        assert_eq!(unacked(&mut queue), NONE);
        push(&mut queue, 4);
        push(&mut queue, 5);
        push(&mut queue, 2);
        assert_eq!(unacked(&mut queue), NONE);
        take(&mut queue, 8);
        assert_eq!(unacked(&mut queue), [0, 1, 2, 3, 4, 5, 6, 7]);
        queue.settle(1, 1);
        queue.settle(4, 4);
        queue.requeue_failed(2, 2, &mut Vec::new());
        queue.requeue_failed(6, 7, &mut Vec::new());
        assert_eq!(unacked(&mut queue), [0, 3, 5]);
        take(&mut queue, 2);
        assert_eq!(unacked(&mut queue), [0, 2, 3, 5, 6]);
        queue.settle(0, 6);
        assert_eq!(unacked(&mut queue), NONE);
    }

    #[test]
    fn settled_messages_beyond_the_cursor_are_skipped() {
        let mut queue = TestQueue::default();
        push(&mut queue, 5);
        take(&mut queue, 5);
        queue.settle(1, 1);
        queue.settle(3, 3);
        let found = crate::backlog::Recovered {
            chunks: queue.first.held().cloned().collect(),
            next_seq: queue.first.next_seq(),
            redelivered_below: 3,
        };
        let mut queue = TestQueue::recover(found);
        assert_eq!(seen(&mut queue), [(0, true), (2, true), (4, false)]);
        assert_eq!(queue.nth(Which::Ready, 2), Some(4));
        assert_eq!(queue.nth(Which::Ready, 3), None);
    }

    #[test]
    fn the_open_tail_and_an_empty_queue() {
        let mut queue = TestQueue::default();
        assert_eq!(seen(&mut queue), []);
        assert_eq!(queue.nth(Which::Ready, 0), None);
        let mut builder = ChunkBuilder::default();
        builder.push(0, 0, b"\0\x01q", b"", b"x");
        queue.push_copied(0, builder.bytes(), 1, Persistence::Transient, 0, &mut Vec::new());
        assert_eq!(seen(&mut queue), [(0, false)]);
    }
}
