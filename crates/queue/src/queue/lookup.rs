//! Looks up messages by number, for callers that keep their own index of a queue.

use posthouse_model::ids::{Seq, backlog_of, join};

use crate::chunks::times::NEVER_MS;
use crate::chunks::{Held, PageState, Persistence};
use crate::queue::Queue;

/// The size of a part of a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Extent {
    /// Messages.
    pub messages: u64,
    /// Bytes of their chunks' records.
    pub bytes: usize,
}

impl Extent {
    /// Returns whether it is no more than `most`.
    pub fn is_within(self, most: Self) -> bool {
        self.messages <= most.messages && self.bytes <= most.bytes
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns how much of a backlog there is in chunks that do not end before `from`, where `bytes_of` returns a
    /// block's size. Counting ends with the chunk with which it is more than `most`.
    pub fn extent(&mut self, backlog: u8, from: Seq, most: Extent, bytes_of: impl Fn(L) -> usize) -> Extent {
        self.in_backlog(backlog, |backlog, _| {
            backlog.close_tail();
            let mut extent = Extent::default();
            let mut index = backlog.chunks.index_at_or_after(from);
            while extent.is_within(most)
                && let Some(held) = backlog.chunks.get(index)
            {
                extent.messages += u64::from(held.live);
                extent.bytes += held.page_state.record_bytes(&bytes_of);
                index += 1;
            }
            extent
        })
    }

    /// Returns the chunk of a message that is neither settled nor moving: the number of its first message, and where
    /// its bytes are. It is valid for as long as the queue's lock is held; later the chunk may have moved to another
    /// segment.
    pub fn locate(&mut self, seq: Seq) -> Option<(Seq, PageState<L>)> {
        self.in_backlog(backlog_of(seq), |backlog, _| {
            backlog.close_tail();
            let held = backlog.chunks.get(backlog.chunks.index_at_or_after(seq))?;
            let delta = u32::try_from(seq.checked_sub(held.first_seq)?).ok()?;
            (!held.is_settled(delta)).then(|| (held.first_seq, held.page_state.clone()))
        })
    }

    /// Returns whether all of `first..=last`, which are of one priority, are unacknowledged. Appends those of them that
    /// survive a restart to `persistent`.
    pub fn are_unacked(&mut self, first: Seq, last: Seq, persistent: &mut Vec<(Seq, Seq)>) -> bool {
        let found: u64 = self.in_backlog(backlog_of(first), |backlog, common| {
            let mut found = 0;
            for held in backlog.chunks.covering(first, last) {
                let runs = backlog.unacked_in(held, common.groups.as_deref());
                let within = runs.iter().map(|run| (run.first.max(first), run.last.min(last)));
                for (from, to) in within.filter(|(from, to)| from <= to) {
                    found += to - from + 1;
                    if held.persistence == Persistence::Persistent {
                        join(persistent, from, to);
                    }
                }
            }
            found
        });
        found.checked_sub(1) == last.checked_sub(first) && found > 0
    }

    /// Returns the chunk that begins at `first_seq`.
    pub(crate) fn chunk_at(&self, first_seq: Seq) -> Option<&Held<L>> {
        let chunks = &self.backlog_with(first_seq)?.chunks;
        chunks.get(chunks.index_of(first_seq)?)
    }

    /// Every backlog with messages, and the earliest time of one of their records.
    pub fn earliest(&mut self) -> Vec<(u8, u64)> {
        let mut earliest = Vec::new();
        self.in_each_backlog(|backlog, _| {
            backlog.close_tail();
            let first = backlog.held().map(|held| held.received.first_ms).min();
            if let Some(first_ms) = first.filter(|&first_ms| first_ms != NEVER_MS) {
                earliest.push((backlog.number(), first_ms));
            }
        });
        earliest
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::ids::first_of_backlog;
    use posthouse_model::message::chunk::ChunkBuilder;

    use crate::chunks::Persistence;
    use crate::queue::Queue;
    use crate::queue::lookup::*;

    fn push(queue: &mut Queue<u32, u32>, backlog: u8, times: &[u64]) -> Seq {
        let mut builder = ChunkBuilder::default();
        times.iter().for_each(|&time| builder.push(0, time, b"\0\x01q", b"", b"x"));
        let (count, none) = (builder.count(), &mut Vec::new());
        queue.push_copied(backlog, builder.bytes(), count, Persistence::Transient, 0, none)
    }

    #[test]
    fn interrupted_move_counts_as_a_delivery_in_its_backlog_only() {
        let mut queue = Queue::default();
        push(&mut queue, 0, &[50]);
        let first = push(&mut queue, 9, &[70, 60, 80]);
        queue.claim(first, first + 1, &mut Vec::new());
        assert_eq!(queue.delivered_before_start().count(), 0);
        queue.maybe_moved(first + 1);
        queue.maybe_moved(first);
        assert!(queue.delivered_before_start().eq([first + 2]));
    }

    #[test]
    fn only_delivered_and_unsettled_messages_are_unacked() {
        let (mut queue, mut persistent) = (Queue::default(), Vec::new());
        push(&mut queue, 0, &[1, 2, 3]);
        let mut builder = ChunkBuilder::default();
        (0..3).for_each(|_| builder.push(1, 0, b"\0\x01q", b"", b"x"));
        queue.push_copied(0, builder.bytes(), 3, Persistence::Persistent, 0, &mut Vec::new());
        let five = crate::delivery::run::Limits { messages: 5, bytes: usize::MAX };
        queue.take_any(five, false, &mut Vec::new());
        assert!(queue.are_unacked(0, 4, &mut persistent));
        assert_eq!(persistent, [(3, 4)]);
        queue.settle(0, 0);
        queue.release(2, 2, &mut Vec::new());
        let unacked = (0..7).filter(|&seq| queue.are_unacked(seq, seq, &mut persistent));
        assert!(unacked.eq([1, 3, 4]));
        assert!(!queue.are_unacked(1, 3, &mut persistent) && !queue.are_unacked(4, 3, &mut persistent));
    }

    #[test]
    fn messages_of_each_backlog_are_found() {
        let mut queue = Queue::default();
        push(&mut queue, 0, &[50, 40]);
        let first = push(&mut queue, 9, &[70, 60, 80]);
        assert_eq!(first, first_of_backlog(9));
        assert_eq!(queue.earliest(), [(9, 60), (0, 40)]);
        let all = Extent { messages: u64::MAX, bytes: usize::MAX };
        let extent = queue.extent(9, first, all, |_| 0);
        assert_eq!((extent.messages, extent.bytes), (3, 3 * (24 + 3 + 1)));
        assert_eq!(queue.extent(9, first + 3, all, |_| 0), Extent::default());
        assert_eq!(queue.extent(8, first, all, |_| 0), Extent::default());
        assert_eq!(queue.locate(first + 2).map(|(chunk, _)| chunk), Some(first));
        let mut claimed = Vec::new();
        queue.claim(first + 2, first + 2, &mut claimed);
        assert!(queue.locate(first + 2).is_none() && queue.locate(first + 3).is_none());
        assert!(queue.locate(1).is_some() && queue.locate(2).is_none());
        let (peeked, more) = queue.peek_backlog(9, first, usize::MAX, |_| 0);
        assert_eq!((peeked.len(), peeked[0].ready[0].last, more), (1, first + 1, false));
        push(&mut queue, 9, &[90]);
        assert!(queue.peek_backlog(9, first, 1, |_| 0).1);
    }

    #[test]
    fn no_more_is_counted_than_is_asked_for() {
        let mut queue = Queue::default();
        for _ in 0..100 {
            push(&mut queue, 0, &[1, 2]);
            queue.first.close_tail();
        }
        let looked = std::cell::Cell::new(0);
        for first in (0..200).step_by(2) {
            queue.written(first, 7, true);
        }
        let bytes_of = |_: u32| {
            looked.set(looked.get() + 1);
            10
        };
        let most = Extent { messages: 9, bytes: usize::MAX };
        let extent = queue.extent(0, 0, most, bytes_of);
        assert_eq!((extent.messages, extent.is_within(most), looked.get()), (10, false, 5));
        let most = Extent { messages: u64::MAX, bytes: 20 };
        assert_eq!(queue.extent(0, 190, most, bytes_of), Extent { messages: 6, bytes: 30 });
        assert_eq!(looked.get(), 8);
    }
}
