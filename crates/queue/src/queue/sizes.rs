//! Estimates the body sizes of a queue's messages, for monitoring.
//!
//! No counters are maintained on the message path, and an estimate is cheap however long a backlog is. A few messages
//! are measured exactly. For more, some chunks are sampled: their records are assumed to have equal sizes, and the same
//! overhead as the first record in memory.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::Record;

use crate::backlog::Backlog;
use crate::backlog::counts::{Amount, Sizes};
use crate::chunks::{Chunks, Held, Persistence};
use crate::delivery::groups::Groups;
use crate::queue::Queue;
use crate::queue::browse::MessageRun;

/// Chunks sampled per backlog, evenly spread.
const CHUNKS_MAX: usize = 256;

/// Maximum number of records read to get exact sizes.
const READ_MAX: u32 = 64;

/// Assumed overhead of a record when none is in memory: lengths, a short routing key and few properties.
const USUAL_HEAD_BYTES: usize = 56;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns how large its messages are, where `bytes_of` returns a block's size.
    pub fn sizes(&self, bytes_of: impl Fn(L) -> usize) -> Sizes {
        let mut sizes = Sizes::default();
        for backlog in self.backlogs().filter(|backlog| !backlog.is_empty()) {
            backlog.add_sizes(&bytes_of, self.common.groups.as_deref(), &mut sizes);
        }
        sizes
    }

    /// Returns the message to deliver next, if it is in memory.
    pub fn next_record(&self) -> Option<Record<'_>> {
        let groups = self.common.groups.as_deref();
        self.backlogs().find(|backlog| backlog.counts.ready.messages > 0)?.next_record(groups)
    }
}

impl<L: Copy> Backlog<L> {
    fn add_sizes(&self, bytes_of: &impl Fn(L) -> usize, groups: Option<&Groups>, sizes: &mut Sizes) {
        let chunk = self.chunks.resident().find_map(|(_, held)| held.page_state.chunk());
        let one = self.tail.records().next().or_else(|| chunk?.records().next());
        let head_bytes = one.map_or(USUAL_HEAD_BYTES, head_bytes);
        let bodies = |held| Bodies::of(held, bytes_of, head_bytes);
        let (mut all, mut persistent, mut in_memory) = Default::default();
        for held in spread(&self.chunks, self.chunks.len()) {
            let amount = bodies(held).among(held.live_runs());
            all += amount;
            if held.persistence == Persistence::Persistent {
                persistent += amount;
            }
            if held.page_state.chunk().is_some() {
                in_memory += amount;
            }
        }
        let tail = Bodies::of_records(self.tail.records(), self.tail.len(), self.tail.count());
        let tail = tail.among(self.tail.count().checked_sub(1).map(|last| (0, last)).into_iter());
        let counts = self.counts;
        let chunked = (counts.ready + counts.delayed).messages + counts.unacked - tail.messages;
        for (sum, part) in
            [(&mut sizes.all, all), (&mut sizes.persistent, persistent), (&mut sizes.in_memory, in_memory)]
        {
            *sum += scaled(part, chunked, all.messages);
        }
        sizes.all += tail;
        sizes.in_memory += tail;
        if self.tail.persistence() == Some(Persistence::Persistent) {
            sizes.persistent += tail;
        }
        let (mut unacked, mut resident) = (Amount::default(), Amount::default());
        for held in spread(&self.chunks, self.chunks.index_at_or_after(self.taken_below()) + 1) {
            let runs = self.unacked_in(held, groups).into_iter();
            let delta = |seq: Seq| (seq - held.first_seq) as u32;
            let amount = bodies(held).among(runs.map(|run| (delta(run.first), delta(run.last))));
            unacked += amount;
            if held.page_state.chunk().is_some() {
                resident += amount;
            }
        }
        sizes.unacknowledged_in_memory += scaled(resident, counts.unacked, unacked.messages).messages;
        sizes.unacknowledged += scaled(unacked, counts.unacked, unacked.messages);
    }

    fn next_record(&self, groups: Option<&Groups>) -> Option<Record<'_>> {
        // Not from the beginning, where millions may be delayed. Groups know which ones before the cursor are ready.
        let returned = self.first_ready_bound();
        let from = if groups.is_some() { 0 } else { returned };
        let mut index = self.chunks.index_at_or_after(from);
        while let Some(held) = self.chunks.get(index) {
            index += 1;
            let is_ready = |run: &MessageRun| run.delayed_until_ms.is_none();
            if let Some(ready) = self.ready_in(held, groups).into_iter().find(is_ready) {
                let chunk = held.page_state.chunk()?;
                return chunk.record_at(chunk.find((ready.first - held.first_seq) as u32)?.offset);
            }
        }
        self.tail.records().next()
    }
}

/// Some of the first `end` chunks, all of them if they are few.
fn spread<L: Copy>(chunks: &Chunks<L>, end: usize) -> impl Iterator<Item = &Held<L>> {
    let step = end.div_ceil(CHUNKS_MAX).max(1);
    (0..end).step_by(step).filter_map(|index| chunks.get(index))
}

/// Scales a sample of `seen` messages up to `all` messages.
fn scaled(part: Amount, all: u64, seen: u64) -> Amount {
    let scaled = |number: u64| (u128::from(number) * u128::from(all) / u128::from(seen.max(1))) as u64;
    Amount { messages: scaled(part.messages), bytes: scaled(part.bytes) }
}

/// Returns the size of a record without its body.
fn head_bytes(record: Record<'_>) -> usize {
    record.len() - record.body().len()
}

/// A source of body sizes for consecutive records.
enum Bodies<'a> {
    /// Exact sizes.
    Read(Records<'a>),
    /// The average of `count` records that total `bytes`.
    Alike { bytes: u64, count: u64 },
}

impl<'a> Bodies<'a> {
    /// Creates the source for a chunk; records on disk are assumed to have `head_bytes` of overhead.
    fn of<L: Copy>(held: &'a Held<L>, bytes_of: impl Fn(L) -> usize, head_bytes: usize) -> Self {
        match held.page_state.chunk() {
            Some(chunk) => Self::of_records(chunk.records(), chunk.bytes().len(), chunk.count()),
            None => Self::alike(held.page_state.record_bytes(bytes_of), head_bytes, held.span),
        }
    }

    fn of_records(records: Records<'a>, bytes: usize, count: u32) -> Self {
        let first = records.clone().next().filter(|_| count > READ_MAX);
        first.map_or(Self::Read(records), |first| Self::alike(bytes, head_bytes(first), count))
    }

    fn alike(record_bytes: usize, head_bytes: usize, count: u32) -> Self {
        let bytes = record_bytes.saturating_sub(head_bytes * count as usize) as u64;
        Self::Alike { bytes, count: u64::from(count.max(1)) }
    }

    /// Sums the sizes of runs of messages, given as first and last delta.
    fn among(&self, runs: impl Iterator<Item = (u32, u32)>) -> Amount {
        let mut amount = Amount::default();
        for (first, last) in runs {
            let messages = u64::from(last - first + 1);
            let bytes = match self {
                Self::Read(records) => {
                    let meant = records.clone().filter(|record| (first..=last).contains(&record.delta()));
                    meant.map(|record| record.body().len() as u64).sum()
                }
                Self::Alike { bytes, count } => bytes * messages / count,
            };
            amount += Amount { messages, bytes };
        }
        amount
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;

    use super::*;
    use crate::chunks::PageState;
    use crate::delivery::run::Limits;

    type TestQueue = Queue<u32, u32>;

    fn take(queue: &mut TestQueue, messages: u32) {
        queue.take_any(Limits { messages, bytes: usize::MAX }, false, &mut Vec::new());
    }

    fn push(queue: &mut TestQueue, persistence: Persistence, bodies: &[usize]) -> Seq {
        let mut builder = ChunkBuilder::default();
        bodies.iter().for_each(|&bytes| builder.push(0, 1, b"\0\x01q", b"header", &vec![b'x'; bytes]));
        let (count, none) = (builder.count(), &mut Vec::new());
        queue.push_copied(0, builder.bytes(), count, persistence, 0, none)
    }

    fn amount(messages: u64, bytes: u64) -> Amount {
        Amount { messages, bytes }
    }

    #[test]
    fn few_messages_are_measured_exactly() {
        let mut queue = TestQueue::default();
        push(&mut queue, Persistence::Transient, &[5, 0, 700]);
        push(&mut queue, Persistence::Persistent, &[20]);
        take(&mut queue, 2);
        let sizes = queue.sizes(|_| 0);
        assert_eq!((sizes.all, sizes.unacknowledged), (amount(4, 725), amount(2, 5)));
        assert_eq!((sizes.persistent, sizes.in_memory), (amount(1, 20), amount(4, 725)));
        queue.settle(0, 0);
        let sizes = queue.sizes(|_| 0);
        assert_eq!((sizes.all, sizes.unacknowledged), (amount(3, 720), amount(1, 0)));
    }

    #[test]
    fn long_backlog_is_measured_by_some_of_its_chunks() {
        let mut queue = TestQueue::default();
        for _ in 0..10 * CHUNKS_MAX {
            push(&mut queue, Persistence::Persistent, &[10, 30]);
            queue.first.close_tail();
        }
        take(&mut queue, 2_000);
        let messages = 20 * CHUNKS_MAX as u64;
        let sizes = queue.sizes(|_| 0);
        assert_eq!((sizes.all, sizes.persistent), (amount(messages, 20 * messages), sizes.all));
        assert_eq!(sizes.unacknowledged, amount(2_000, 40_000));
    }

    #[test]
    fn peeking_at_the_next_message_changes_nothing() {
        let mut queue = TestQueue::default();
        assert!(queue.next_record().is_none());
        push(&mut queue, Persistence::Transient, &[5, 6, 7]);
        let next = |queue: &TestQueue| queue.next_record().map(|record| record.body().len());
        assert_eq!((next(&queue), queue.first.chunks.len()), (Some(5), 0));
        take(&mut queue, 2);
        assert_eq!(next(&queue), Some(7));
        queue.release(1, 1, &mut Vec::new());
        assert_eq!(next(&queue), Some(6));
    }

    #[test]
    fn many_of_one_size_are_measured_exactly_also_on_disk() {
        let mut queue = TestQueue::default();
        let first = push(&mut queue, Persistence::Persistent, &[30; 1_000]);
        push(&mut queue, Persistence::Transient, &[1]);
        take(&mut queue, 10);
        let before = queue.sizes(|_| 0);
        assert_eq!((before.all, before.unacknowledged), (amount(1_001, 30_001), amount(10, 300)));
        let record_bytes = 1_000 * (24 + 3 + 6 + 30);
        let at = queue.first.chunks.index_of(first).unwrap();
        queue.first.chunks.set_page_state(at, PageState::Stored(7));
        let after = queue.sizes(|_| record_bytes);
        assert_eq!((after.all, after.unacknowledged), (before.all, before.unacknowledged));
        assert_eq!(after.in_memory, amount(1, 1));
    }
}
