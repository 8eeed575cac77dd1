//! Recovery: the checkpoint's states, then the log's records applied to them, in bounded memory.
//!
//! [`posthouse_queue::durable`] applies a record to one queue. This module handles what concerns several queues:
//!
//! * Records of a queue after its deletion are ignored.
//! * A large record of several queues becomes one chunk that all of them hold, as it was when it was published; in the
//!   budget it counts once per queue, since each of them may be the last to have it.
//! * Packs that the log has written as a block stay one chunk, so that their stream gets that block and needs no copy.
//! * When all that is in memory exceeds the budget it goes to segments at once, so a log of any size is replayed in the
//!   same memory.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use posthouse_model::ids::{QueueId, Seq, first_of_backlog};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_queue::durable::{DurableQueue, Source};

use super::NO_QUEUE;
use super::recovered::RecoveredQueue;
use crate::checkpoint::QueueState;
use crate::error::StorageError;
use crate::segment::{BlockIn, Class, Location, SegmentStore};
use crate::wal::{Enqueue, LogRecord};

/// Bytes handed to one segment write.
const WRITE_BYTES: usize = 8 << 20;

pub(crate) struct Replay {
    segments: Arc<SegmentStore>,
    /// Bytes of records that may be in memory.
    budget: usize,
    /// Minimum size in bytes at which a record's queues share one chunk.
    shared_bytes: usize,
    /// Messages are counted, and forgotten instead of written.
    counting: bool,
    in_memory: usize,
    queues: BTreeMap<QueueId, RecoveredQueue>,
    deleted: HashSet<QueueId>,
    pub(crate) damages: Vec<StorageError>,
    pub(super) records: u64,
}

impl Replay {
    /// Starts from a checkpoint's states. Blocks that are missing are reported, and left out unless `keeps_missing`.
    pub(super) fn new(
        segments: &Arc<SegmentStore>,
        budget: usize,
        shared_bytes: usize,
        states: Vec<QueueState>,
        keeps_missing: bool,
    ) -> Self {
        let mut damages = Vec::new();
        let queues = states
            .into_iter()
            .map(|state| (state.id, adopt(segments, state, keeps_missing, &mut damages)))
            .collect();
        let (segments, deleted) = (segments.clone(), HashSet::new());
        let (counting, in_memory, records) = (false, 0, 0);
        Self { segments, budget, shared_bytes, counting, in_memory, queues, deleted, damages, records }
    }

    /// As [`Self::new`], for a read-only check: the resulting chunks may have no records.
    pub(crate) fn counting(segments: &Arc<SegmentStore>, states: Vec<QueueState>) -> Self {
        Self { counting: true, ..Self::new(segments, 64 << 20, usize::MAX, states, false) }
    }

    pub(crate) fn apply(&mut self, record: LogRecord<'_>) -> Result<(), StorageError> {
        self.records += 1;
        match record {
            LogRecord::Group(group) => {
                for record in group.records() {
                    self.apply(record)?;
                }
            }
            LogRecord::Enqueue(enqueue) => self.enqueue(&enqueue)?,
            LogRecord::Queue { queue, record } => self.change(queue, record),
            LogRecord::Move { entered, source, removed } => {
                self.enqueue(&entered)?;
                self.change(source, removed);
            }
            // Only the owner of the group knows what it means.
            LogRecord::Raft { head, .. } => return Err(StorageError::Replicated { group: head.group }),
            LogRecord::QueueDeleted { queue } => {
                self.deleted.insert(queue);
                if let Some(queue) = self.queues.remove(&queue) {
                    self.in_memory -= queue.state.memory_bytes();
                    queue.release(&self.segments);
                }
            }
        }
        Ok(())
    }

    /// Applies a record to one backlog.
    pub(super) fn apply_to(&mut self, id: QueueId, record: QueueRecord<'_>) -> Result<(), StorageError> {
        self.change_counting(id, record);
        self.stay_in_budget()
    }

    /// Returns the number of a backlog's next message.
    pub(super) fn next_seq(&mut self, id: QueueId) -> Seq {
        self.known(id).map_or(0, |queue| queue.next_seq())
    }

    /// Takes the backlogs of a queue out.
    pub(super) fn take(&mut self, queue: QueueId) -> Vec<RecoveredQueue> {
        let ids = (0..=u8::MAX).map(|backlog| queue.with_backlog_of(first_of_backlog(backlog)));
        let mut taken: Vec<_> = ids.filter_map(|id| self.queues.remove(&id)).collect();
        for backlog in &mut taken {
            self.in_memory = self.in_memory.saturating_sub(backlog.state.memory_bytes());
            backlog.state.close();
        }
        taken
    }

    /// Moves all messages to segments.
    pub(super) fn write_all(&mut self) -> Result<(), StorageError> {
        self.drop_settled();
        self.try_page_out()
    }

    /// Takes over a backlog whose blocks count as live already.
    pub(super) fn insert(&mut self, queue: RecoveredQueue) {
        self.in_memory += queue.state.memory_bytes();
        self.queues.insert(queue.id, queue);
    }

    /// Returns all backlogs. Their messages in memory must stay as they are.
    pub(super) fn queues_mut(&mut self) -> &mut BTreeMap<QueueId, RecoveredQueue> {
        &mut self.queues
    }

    pub(super) fn queues(&self) -> &BTreeMap<QueueId, RecoveredQueue> {
        &self.queues
    }

    /// Forgets which queues were deleted: no later record names them.
    pub(super) fn forget_deleted(&mut self) {
        self.deleted = HashSet::new();
    }

    /// Returns an id above that of every queue seen so far.
    pub(super) fn next_queue_id(&self) -> u64 {
        let named =
            self.queues.keys().chain(&self.deleted).filter(|&&id| id != NO_QUEUE && id != super::OWN_NOTES);
        named.map(|id| id.without_backlog().0 + 1).max().unwrap_or(0)
    }

    /// Queues that were deleted.
    pub(super) fn deleted(&self) -> HashSet<QueueId> {
        self.deleted.iter().filter(|&&id| id != NO_QUEUE).map(|id| id.without_backlog()).collect()
    }

    /// Returns the recovered queues. `clean` says that nothing happened after the checkpoint.
    pub(crate) fn finish(&mut self, clean: bool) -> Vec<RecoveredQueue> {
        self.drop_settled();
        let mut queues: Vec<_> = std::mem::take(&mut self.queues).into_values().collect();
        if !clean {
            queues.iter_mut().for_each(|queue| queue.state.suspect_deliveries());
        }
        queues
    }

    /// Returns the queue's state, creating it if needed: a settlement may be its first record, if its messages were
    /// never logged.
    fn known(&mut self, id: QueueId) -> Option<&mut DurableQueue<Location>> {
        if self.deleted.contains(&id) {
            return None;
        }
        let new = || RecoveredQueue { id, lost: 0, state: DurableQueue::default() };
        Some(&mut self.queues.entry(id).or_insert_with(new).state)
    }

    /// Applies a record that adds no messages.
    pub(super) fn change(&mut self, id: QueueId, record: QueueRecord<'_>) {
        if let Some(queue) = self.known(id) {
            queue.apply(record);
        }
    }

    fn enqueue(&mut self, enqueue: &Enqueue<'_>) -> Result<(), StorageError> {
        let messages = self.messages(enqueue);
        for (id, first) in enqueue.targets() {
            let (count, messages) = (enqueue.count(), messages.clone());
            self.change_counting(id, QueueRecord::Enqueued { first, count, messages });
        }
        self.stay_in_budget()
    }

    /// Applies a record that may add messages.
    fn change_counting(&mut self, id: QueueId, record: QueueRecord<'_>) {
        let Some(queue) = self.known(id) else { return };
        let before = queue.memory_bytes();
        queue.apply(record);
        let after = queue.memory_bytes();
        self.in_memory = (self.in_memory + after).saturating_sub(before);
    }

    fn stay_in_budget(&mut self) -> Result<(), StorageError> {
        if self.in_memory <= self.budget {
            return Ok(());
        }
        self.drop_settled();
        match self.in_memory > self.budget / 2 {
            true if self.counting => self.forget(),
            true => self.page_out()?,
            false => {}
        }
        Ok(())
    }

    /// A record's messages: a chunk that its queues share, unless they are few bytes or less than two queues need all
    /// of them. The packs of a direct block are a chunk too.
    fn messages<'b>(&mut self, enqueue: &Enqueue<'b>) -> Payload<'b> {
        let records = enqueue.records();
        let copied = Payload::Copy(records);
        let is_direct = enqueue.targets().any(|(id, first)| self.segments.has_direct(id, first));
        if !is_direct && (records.len() < self.shared_bytes || enqueue.targets().len() < 2) {
            return copied;
        }
        let mut in_need = 0;
        for (id, first) in enqueue.targets() {
            if self.known(id).is_some_and(|queue| queue.is_new(first)) {
                in_need += 1;
                self.segments.need_direct(id, first);
            }
        }
        if in_need < if is_direct { 1 } else { 2 } {
            return copied;
        }
        let has_no_holes =
            |chunk: &Chunk| chunk.count() == enqueue.count() && chunk.find(enqueue.count()).is_none();
        let shared = Chunk::parse(records.to_vec()).filter(has_no_holes);
        shared.map_or(copied, |chunk| Payload::Shared(Arc::new(chunk.for_queues(in_need))))
    }

    fn drop_settled(&mut self) {
        self.queues.values_mut().for_each(|queue| queue.state.close());
        self.drop_settled_chunks();
    }

    /// Frees the complete chunks that have no message left.
    pub(super) fn drop_settled_chunks(&mut self) {
        self.in_memory = 0;
        for queue in self.queues.values_mut() {
            queue.state.retain(|chunk| {
                if let (0, Source::Block(location)) = (chunk.live(), &chunk.source) {
                    self.segments.release(location);
                }
                chunk.live() > 0
            });
            self.in_memory += queue.state.memory_bytes();
        }
    }

    fn forget(&mut self) {
        for queue in self.queues.values_mut() {
            queue.state.page_out(|| Some(Source::Memory(Arc::default())));
        }
        self.in_memory = 0;
    }

    /// Writes every closed chunk that is in memory to segments. It needs no sync: the log still has it, and the next
    /// checkpoint syncs what it names. On a full disk they stay in memory: before the crash these messages were there,
    /// or in segments that no checkpoint named and that were deleted just now.
    fn page_out(&mut self) -> Result<(), StorageError> {
        match self.try_page_out() {
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, bytes = self.in_memory, "cannot page out messages during replay");
                // Try again when the memory use has doubled.
                self.budget = self.budget.max(2 * self.in_memory);
                Ok(())
            }
            written => written,
        }
    }

    fn try_page_out(&mut self) -> Result<(), StorageError> {
        let mut locations = VecDeque::new();
        let written = self.write_chunks(&mut locations);
        self.in_memory = 0;
        for queue in self.queues.values_mut() {
            queue.state.page_out(|| locations.pop_front().map(Source::Block));
            self.in_memory += queue.state.memory_bytes();
        }
        written
    }

    /// Writes the chunks in memory in order; `locations` are those of the first ones, also after an error.
    fn write_chunks(&self, locations: &mut VecDeque<Location>) -> Result<(), StorageError> {
        let mut batch: Vec<BlockIn> = Vec::new();
        let mut batch_bytes = 0;
        for (&id, queue) in &self.queues {
            for chunk in queue.state.chunks().filter(|chunk| chunk.memory_bytes() > 0) {
                let Source::Memory(records) = &chunk.source else { continue };
                batch_bytes += records.bytes().len();
                let (first_seq, chunk) = (chunk.first_seq, Arc::clone(records));
                batch.push(BlockIn { queue: id, first_seq, chunk, summary: Vec::new() });
                if batch_bytes >= WRITE_BYTES {
                    locations.extend(self.segments.write(Class::Durable, &batch)?);
                    batch.clear();
                    batch_bytes = 0;
                }
            }
        }
        locations.extend(self.segments.write(Class::Durable, &batch)?);
        Ok(())
    }
}

fn adopt(
    segments: &SegmentStore,
    state: QueueState,
    keeps_missing: bool,
    damages: &mut Vec<StorageError>,
) -> RecoveredQueue {
    let (id, mut lost) = (state.id, 0);
    let mut state = DurableQueue::from_checkpoint(state);
    state.retain(|chunk| {
        let Source::Block(location) = &chunk.source else { return true };
        let Err(damage) = segments.adopt(location) else { return true };
        damages.push(damage);
        lost += u64::from(chunk.live());
        if keeps_missing {
            segments.adopt_missing(location);
        }
        keeps_missing
    });
    RecoveredQueue { id, lost, state }
}
