//! Reads scheduled messages: slots before they begin, and the messages that are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record::{
    FLAG_DEATHS, FLAG_MAYBE_DELIVERED, FLAG_ONE_KEY, FLAG_PERSISTENT, FLAG_REDELIVERED, Record,
};
use posthouse_queue::chunks::PageState;
use posthouse_queue::queue::browse::MessageRun;
use posthouse_queue::schedule::wheel::Place;
use posthouse_queue::schedule::{Fate, Waiting};
use posthouse_storage::segment::Location;
use posthouse_vhosts::memory::MemoryUse;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging::{self, READ_AGAIN_AFTER, Unread};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::schedule::Schedule;

use crate::transfer::schedule::route::id_of;
use crate::transfer::{Mode, Mover, Moving, Outcome, Target, Targets, Transfer};

/// Bytes of records read in one step.
const STEP_BYTES: usize = 1 << 20;

/// Limit of cached chunks in bytes. They were read from segments and have messages that are due next.
const CACHE_BYTES: usize = 32 << 20;

/// The cache limit while all queues together are over the memory budget.
const CACHE_BYTES_TIGHT: usize = 2 << 20;

/// `FLAG_*` bits that a message keeps, however often it is moved: it may have been delivered before a crash that undid
/// its removal from the schedule.
pub(super) const KEPT_FLAGS: u16 =
    FLAG_PERSISTENT | FLAG_DEATHS | FLAG_REDELIVERED | FLAG_MAYBE_DELIVERED | FLAG_ONE_KEY;

/// Cached chunks of segments, by queue and first number. They count as memory of messages.
#[derive(Debug)]
pub(super) struct Cache {
    memory: Arc<MemoryUse>,
    budget_bytes: usize,
    chunks: BTreeMap<(u64, Seq), (Arc<Chunk>, u64)>,
    /// Their keys by last use, because a large chunk may displace thousands.
    by_use: BTreeMap<u64, (u64, Seq)>,
    bytes: usize,
    clock: u64,
}

impl Cache {
    /// Creates an empty cache, which shrinks while memory is above the budget.
    pub(super) fn new(services: &Services) -> Self {
        Self::with(services.memory().clone(), services.memory_budget_bytes())
    }

    fn with(memory: Arc<MemoryUse>, budget_bytes: usize) -> Self {
        Self { memory, budget_bytes, chunks: BTreeMap::new(), by_use: BTreeMap::new(), bytes: 0, clock: 0 }
    }

    /// Empties the cache.
    pub(super) fn clear(&mut self) {
        self.memory.change(self.bytes, 0);
        self.bytes = 0;
        self.chunks.clear();
        self.by_use.clear();
    }

    fn get(&mut self, key: (u64, Seq)) -> Option<Arc<Chunk>> {
        let (chunk, used) = self.chunks.get_mut(&key)?;
        self.by_use.remove(used);
        self.clock += 1;
        *used = self.clock;
        self.by_use.insert(self.clock, key);
        Some(chunk.clone())
    }

    /// Forgets a chunk.
    pub(super) fn remove(&mut self, key: (u64, Seq)) {
        if let Some((chunk, used)) = self.chunks.remove(&key) {
            self.by_use.remove(&used);
            self.bytes -= chunk.memory_bytes();
            self.memory.change(chunk.memory_bytes(), 0);
        }
    }

    fn insert(&mut self, key: (u64, Seq), chunk: Arc<Chunk>) {
        self.remove(key);
        self.clock += 1;
        let before = self.bytes;
        self.bytes += chunk.memory_bytes();
        self.by_use.insert(self.clock, key);
        self.chunks.insert(key, (chunk, self.clock));
        let is_tight = self.memory.total_bytes() > self.budget_bytes;
        let most = if is_tight { CACHE_BYTES_TIGHT } else { CACHE_BYTES };
        while self.bytes > most
            && self.chunks.len() > 1
            && let Some((_, oldest)) = self.by_use.pop_first()
            && let Some((chunk, _)) = self.chunks.remove(&oldest)
        {
            self.bytes -= chunk.memory_bytes();
        }
        self.memory.change(before, self.bytes);
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns a chunk from memory, the cache or its segment.
pub(super) fn read_chunk(
    services: &Services,
    queue: &Arc<QueueHandle>,
    first_seq: Seq,
    page_state: &PageState<Location>,
    cache: &mut Cache,
) -> Result<Arc<Chunk>, Unread> {
    if let Some(chunk) = page_state.chunk() {
        return Ok(chunk.clone());
    }
    let key = (queue.id.0, first_seq);
    if let Some(chunk) = cache.get(key) {
        return Ok(chunk);
    }
    let location = page_state.location().ok_or(Unread::Moved)?;
    let chunk = paging::read_chunk(services, queue, first_seq, location)?;
    cache.insert(key, chunk.clone());
    Ok(chunk)
}

/// Reads a part of a slot: indexes its messages, or moves them to finer slots. Returns the position up to which the log
/// must be on disk before the schedule settles the moved messages, 0 for none.
pub(super) fn read_slot(
    mover: Mover<'_>,
    schedule: &Schedule,
    slot: u8,
    now_ms: u64,
    cache: &mut Cache,
) -> Lsn {
    let queue = &schedule.queue;
    let bytes_of = |location: Location| location.len as usize;
    let (from, bounds) = {
        let agenda = schedule.agenda.lock();
        (agenda.read_below(slot), agenda.bounds())
    };
    let unread = queue.lock().machine.queue().map(|machine| machine.extent(slot, from, bounds, bytes_of));
    let Some(unread) = unread else { return 0 };
    // Messages that arrive from here on trigger another read of the slot, so it must be examined after this.
    let pass = schedule.agenda.lock().begin(slot, unread);
    let found =
        queue.lock().machine.queue().map(|machine| machine.peek_backlog(slot, from, STEP_BYTES, bytes_of));
    let Some((peeked, mut more)) = found else { return 0 };
    let mut next = from;
    let mut moved = Vec::new();
    let mut transfer = Transfer::new(mover, queue, Mode::Ready, now_ms);
    for chunk_view in &peeked {
        let chunk =
            match read_chunk(mover.services, queue, chunk_view.first_seq, &chunk_view.page_state, cache) {
                Ok(chunk) => chunk,
                Err(unread) => {
                    if matches!(unread, Unread::Later) {
                        std::thread::sleep(READ_AGAIN_AFTER);
                    }
                    more = true;
                    break;
                }
            };
        // It is cached again when its messages are due, if they stay in this slot.
        cache.remove((queue.id.0, chunk_view.first_seq));
        let records = ready_records(&chunk, chunk_view.first_seq, &chunk_view.ready);
        let fates: Vec<Fate> = {
            let mut agenda = schedule.agenda.lock();
            records.iter().map(|(waiting, _)| agenda.read(&pass, *waiting)).collect()
        };
        for ((waiting, record), fate) in records.iter().zip(fates) {
            if let Fate::Moves(place) = fate {
                add_move(&mut transfer, queue, waiting, record, place);
                moved.push(place);
            }
            next = next.max(waiting.seq + 1);
        }
    }
    let until = commit(schedule, transfer).done.until;
    let mut agenda = schedule.agenda.lock();
    moved.into_iter().for_each(|place| agenda.arrived(place));
    agenda.end(&pass, next, more);
    until
}

/// Returns the messages of a chunk that are ready.
pub(super) fn ready_records<'a>(
    chunk: &'a Chunk,
    first_seq: Seq,
    ready: &[MessageRun],
) -> Vec<(Waiting, Record<'a>)> {
    let mut records = Vec::new();
    for run in ready {
        let place = chunk.find((run.first - first_seq) as u32);
        let mut offset = place.map_or(u32::MAX, |place| place.offset);
        while let Some(record) = chunk.record_at(offset) {
            let seq = first_seq + Seq::from(record.delta());
            if seq > run.last {
                break;
            }
            records.push((waiting_of(&record, seq), record));
            offset += record.len() as u32;
        }
    }
    records
}

/// The due time, id and number of a scheduled message.
fn waiting_of(record: &Record<'_>, seq: Seq) -> Waiting {
    Waiting { due_ms: record.received_ms(), id: id_of(record), seq }
}

/// Moves a message to another slot of the schedule.
pub(super) fn add_move(
    transfer: &mut Transfer<'_>,
    queue: &Arc<QueueHandle>,
    waiting: &Waiting,
    record: &Record<'_>,
    place: Place,
) {
    let targets: Targets = std::iter::once(Target::at(queue.clone(), place.slot)).collect();
    let (flags, waits_until_ms) = (record.flags() & KEPT_FLAGS, Some(waiting.due_ms));
    let moving = Moving { flags, waits_until_ms, ..Moving::of(waiting.seq, record) };
    transfer.add(&targets, moving);
}

/// Carries out a transfer that moves messages within the schedule's queue.
pub(super) fn commit<'a>(schedule: &'a Schedule, mut transfer: Transfer<'a>) -> Outcome {
    let mut moves = schedule.moves.lock();
    let Mover { services, workers, .. } = transfer.mover;
    transfer.returning = Some(&schedule.returning);
    let outcome = transfer.commit_listing();
    // Some are left if the leadership has ended.
    schedule.returning.store(0, Ordering::Relaxed);
    let done = outcome.done;
    if let Some(groups) = services.groups().filter(|_| schedule.queue.is_shared_schedule()) {
        // Until then they are in neither slot: later messages would overtake them, and a walk would miss them.
        groups.wait_until_applied(done.until, || workers.are_stopping());
    }
    *moves += u64::from(done.moved > 0);
    outcome
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;

    use crate::transfer::schedule::due::*;

    fn chunk(body_bytes: usize) -> Arc<Chunk> {
        let (mut builder, body) = (ChunkBuilder::default(), vec![0; body_bytes]);
        builder.push(0, 0, &[0, 0], &[], &body);
        Arc::new(builder.finish())
    }

    #[test]
    fn least_recently_used_chunks_are_evicted() {
        let mut cache = Cache::with(Arc::default(), usize::MAX);
        for seq in 0..4 {
            cache.insert((1, seq), chunk(CACHE_BYTES / 5));
        }
        assert!(cache.get((1, 0)).is_some());
        cache.insert((1, 4), chunk(CACHE_BYTES / 5));
        let left = |cache: &Cache| cache.chunks.keys().map(|&(_, seq)| seq).collect::<Vec<_>>();
        assert_eq!(left(&cache), [0, 2, 3, 4]);
        cache.insert((1, 2), chunk(1));
        cache.insert((1, 5), chunk(CACHE_BYTES / 5));
        assert_eq!(left(&cache), [0, 2, 3, 4, 5], "the same chunk counts once");
        cache.insert((2, 0), chunk(2 * CACHE_BYTES));
        assert_eq!(cache.chunks.len(), 1, "one stays, however large");
        assert_eq!(cache.by_use.len(), 1);
        assert_eq!(cache.bytes, cache.chunks[&(2, 0)].0.memory_bytes());
    }

    #[test]
    fn cache_counts_as_memory_and_shrinks_over_budget() {
        let memory: Arc<MemoryUse> = Arc::default();
        let mut cache = Cache::with(memory.clone(), 3 * CACHE_BYTES_TIGHT);
        for seq in 0..3 {
            cache.insert((1, seq), chunk(CACHE_BYTES_TIGHT / 2));
            assert_eq!(memory.bytes(), cache.bytes);
        }
        assert_eq!(cache.chunks.len(), 3);
        memory.change(0, 3 * CACHE_BYTES_TIGHT);
        cache.insert((1, 3), chunk(CACHE_BYTES_TIGHT / 4));
        assert_eq!(cache.chunks.keys().map(|&(_, seq)| seq).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(memory.bytes(), 3 * CACHE_BYTES_TIGHT + cache.bytes);
        drop(cache);
        assert_eq!(memory.bytes(), 3 * CACHE_BYTES_TIGHT);
    }

    /// It took a minute when each eviction looked at all chunks that were left.
    #[test]
    fn large_chunk_displaces_many_small_ones_quickly() {
        let (mut cache, small) = (Cache::with(Arc::default(), usize::MAX), chunk(1));
        let many = (CACHE_BYTES / small.memory_bytes()).min(100_000) as Seq;
        (0..many).for_each(|seq| cache.insert((1, seq), small.clone()));
        let started = std::time::Instant::now();
        cache.insert((2, 0), chunk(2 * CACHE_BYTES));
        assert_eq!(cache.chunks.len(), 1);
        assert!(started.elapsed() < std::time::Duration::from_secs(20));
    }
}
