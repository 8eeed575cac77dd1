//! Compaction: copies the live messages of a mostly dead segment file to another file, so that one unsettled message
//! does not pin the space of its neighbours.
//!
//! Durable files are rewritten after a checkpoint, which knows their live bytes. Transient files are checked separately
//! and periodically. Both are bounded per turn, and no lock is held while copying.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::bitmap::SeqBitmap;

use super::MessageStore;
use super::cycle::{CheckpointReport, LiveChunk, QueueOwner};
use super::expiring::Waiting;
use crate::checkpoint::BlockRef;
use crate::error::StorageError;
use crate::reserve::Purpose;
use crate::segment::{BlockIn, Class, ClosedFiles, Location, Pace, SegmentId, Thrift, is_gone};

/// Bytes of chunks that are gathered for one write.
const BATCH_BYTES: usize = 2 << 20;

/// The same on a low disk, where a write that fails wastes what it has written.
const LOW_BATCH_BYTES: usize = 128 << 10;

/// Live bytes from which on no further file is rewritten in the same turn.
const TURN_BYTES: u64 = 16 << 20;

/// Bytes by which the log may grow faster than blocks are moved, before they are no longer paced.
const LAG_BYTES: u64 = 4 << 20;

/// The bytes that were live in each transient file when [`MessageStore::rewrite_transient`] last looked.
#[derive(Debug, Default)]
pub struct TransientSurvey(HashMap<SegmentId, u64>);

/// The bytes that were live in each durable file when a checkpoint took the states.
pub(super) struct DurableSurvey {
    pub(super) live: HashMap<SegmentId, u64>,
    /// Other files have got blocks since, and only seem to be dead.
    pub(super) closed: ClosedFiles,
    pub(super) waiting: Waiting,
}

/// The result of a turn of rewriting.
#[derive(Debug, Default)]
pub struct Rewritten {
    /// Bytes of messages copied.
    pub bytes: u64,
    /// Damaged blocks met. They stay where they are, and their files as they are.
    pub damages: Vec<StorageError>,
}

impl MessageStore {
    /// Copies the live messages of closed durable files that are mostly dead, given the live bytes of each. The
    /// checkpoint just written still names the old blocks; their files are deleted when the next one no longer does.
    pub(super) fn rewrite_durable(
        &self,
        owner: &dyn QueueOwner,
        thrift: Thrift,
        DurableSurvey { live, closed, waiting }: &DurableSurvey,
        report: &mut CheckpointReport,
    ) -> Result<(), StorageError> {
        let mut files = self.segments.mostly_dead(Class::Durable, thrift, live);
        files.retain(|file| closed.contains(*file));
        if thrift != Thrift::Low {
            waiting.spare(&mut files, live, &self.segments);
        }
        // Each turn takes a checkpoint.
        let enough = TURN_BYTES.max(self.wal.bytes_worth_a_checkpoint());
        let (all, turn) =
            (files.len(), for_one_turn(files, live, enough, self.reserve().room(Purpose::Rewriting)));
        match self.rewrite_for(Purpose::Rewriting, owner, Class::Durable, &turn) {
            Ok(Rewritten { bytes, damages }) => {
                (report.rewritten_bytes, report.damages) = (bytes, damages);
                report.has_more = bytes > 0 && turn.len() < all;
                Ok(())
            }
            // Rewriting saves space in the end, but needs some first.
            Err(error) if error.is_transient() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Copies the live messages of closed transient files that are mostly dead and whose live bytes have not changed
    /// since the last check; files that consumers are reading empty by themselves. A file is deleted when its last
    /// block is released.
    ///
    /// # Errors
    /// When a block cannot be read or written; nothing is lost, and it may be tried again.
    pub fn rewrite_transient(
        &self,
        owner: &dyn QueueOwner,
        survey: &mut TransientSurvey,
    ) -> Result<Rewritten, StorageError> {
        let mut live = LiveBytes::default();
        owner.transient_blocks(&mut |_, block| live.add(&block));
        let before = std::mem::replace(&mut survey.0, live.by_file());
        let live = &survey.0;
        let thrift = if self.wal.is_low() { Thrift::Low } else { Thrift::Busy };
        let mut files = self.segments.mostly_dead(Class::Transient, thrift, live);
        files.retain(|file| live.contains_key(file) && before.get(file) == live.get(file));
        let turn = for_one_turn(files, live, TURN_BYTES, self.reserve().room(Purpose::Rewriting));
        self.rewrite_for(Purpose::Rewriting, owner, Class::Transient, &turn)
    }

    /// Copies the live messages of some closed files.
    pub(super) fn rewrite_files(
        &self,
        owner: &dyn QueueOwner,
        class: Class,
        files: &HashSet<SegmentId>,
    ) -> Result<Rewritten, StorageError> {
        self.rewrite_for(Purpose::Growth, owner, class, files)
    }

    fn rewrite_for(
        &self,
        purpose: Purpose,
        owner: &dyn QueueOwner,
        class: Class,
        files: &HashSet<SegmentId>,
    ) -> Result<Rewritten, StorageError> {
        let mut blocks = Vec::new();
        let mut add = |queue, block: BlockRef| {
            if files.contains(&block.location.file) {
                blocks.push((queue, block));
            }
        };
        match class {
            _ if files.is_empty() => {}
            Class::Durable => {
                owner.states(&mut |state| state.blocks.into_iter().for_each(|block| add(state.id, block)))
            }
            Class::Transient => owner.transient_blocks(&mut add),
        }
        self.copy_live(Mover::new(self, owner, class, purpose), blocks)
    }

    fn copy_live(
        &self,
        mut mover: Mover<'_>,
        blocks: Vec<(QueueId, BlockRef)>,
    ) -> Result<Rewritten, StorageError> {
        let mut damages = Vec::new();
        for ReferencedBlock { block, queue, others } in by_block(blocks) {
            match self.segments.read_with_summary(&block.location, queue, block.first_seq) {
                Ok((chunk, summary)) => {
                    let chunk = Arc::new(chunk.for_queues(1 + others.len()));
                    let (first_seq, settled) = (block.first_seq, block.settled);
                    mover.add_for(LiveChunk { queue, first_seq, chunk, settled, summary }, others)?;
                }
                // Released meanwhile.
                Err(error) if is_gone(&error) => {}
                Err(error) if crate::segment::is_damage(&error) => {
                    // Report the damage only once, and continue with the other files.
                    self.segments.set_aside(block.location.file);
                    damages.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Rewritten { bytes: mover.finish()?, damages })
    }
}

/// Returns the first files, until they have `enough` bytes; at least one if the disk has `room` for its live bytes.
fn for_one_turn(
    files: Vec<SegmentId>,
    live: &HashMap<SegmentId, u64>,
    enough: u64,
    room: u64,
) -> HashSet<SegmentId> {
    let mut bytes = 0;
    let fits = |file: &SegmentId| {
        let before = bytes;
        bytes += live.get(file).copied().unwrap_or(0);
        before < enough && bytes <= room
    };
    files.into_iter().take_while(fits).collect()
}

/// A block's bytes, less the share of its records that are settled.
fn live_bytes(location: &Location, span: u32, settled: Option<&SeqBitmap>) -> u64 {
    let live = u64::from(span.saturating_sub(settled.map_or(0, SeqBitmap::count)));
    let records = u64::from(location.records);
    u64::from(location.len) * live.min(records) / records.max(1)
}

/// The live bytes of each file, summed from the queues' blocks. A message in a shared block is live while any queue has
/// not settled it, so shared blocks are held until all queues have reported.
#[derive(Default)]
pub(super) struct LiveBytes {
    by_file: HashMap<SegmentId, u64>,
    /// The span of each shared block, and the messages that all queues so far have settled.
    shared: HashMap<Location, (u32, Option<SeqBitmap>)>,
}

impl LiveBytes {
    pub(super) fn add(&mut self, block: &BlockRef) {
        let (location, settled) = (&block.location, block.settled.as_ref());
        if !location.shared {
            *self.by_file.entry(location.file).or_insert(0) += live_bytes(location, block.span, settled);
            return;
        }
        match self.shared.entry(*location) {
            Entry::Occupied(entry) => merge(&mut entry.into_mut().1, settled),
            Entry::Vacant(entry) => drop(entry.insert((block.span, settled.cloned()))),
        }
    }

    pub(super) fn by_file(self) -> HashMap<SegmentId, u64> {
        let mut by_file = self.by_file;
        for (location, (span, settled)) in &self.shared {
            *by_file.entry(location.file).or_insert(0) += live_bytes(location, *span, settled.as_ref());
        }
        by_file
    }
}

/// Intersects the settled messages of a block with those of another queue.
fn merge(settled: &mut Option<SeqBitmap>, other: Option<&SeqBitmap>) {
    let both = settled.take().zip(other).map(|(mut settled, other)| {
        settled.retain(other);
        settled
    });
    *settled = both.filter(|settled| settled.count() > 0);
}

/// A block to be copied, and the queues that refer to it.
struct ReferencedBlock {
    /// The first queue's reference, with only the messages settled that all queues have settled.
    block: BlockRef,
    queue: QueueId,
    others: Vec<(QueueId, Seq)>,
}

/// Merges the references of several queues to each shared block, in the order of the first references.
fn by_block(blocks: Vec<(QueueId, BlockRef)>) -> Vec<ReferencedBlock> {
    let mut referred: Vec<ReferencedBlock> = Vec::with_capacity(blocks.len());
    let mut shared = HashMap::new();
    for (queue, block) in blocks {
        let next = referred.len();
        let at = if block.location.shared { *shared.entry(block.location).or_insert(next) } else { next };
        match referred.get_mut(at) {
            Some(known) => {
                merge(&mut known.block.settled, block.settled.as_ref());
                known.others.push((queue, block.first_seq));
            }
            None => referred.push(ReferencedBlock { block, queue, others: Vec::new() }),
        }
    }
    referred
}

/// Writes chunks to segments of a class in batches and notifies the owner.
pub(super) struct Mover<'a> {
    store: &'a MessageStore,
    owner: &'a dyn QueueOwner,
    class: Class,
    purpose: Purpose,
    batch: Vec<BlockIn>,
    /// Further queues that refer to a block of the batch: the block's index, the queue, and its first sequence number.
    others: Vec<(usize, QueueId, Seq)>,
    batch_bytes: usize,
    moved: u64,
    /// The end of the log when it began.
    began_at: Lsn,
}

impl<'a> Mover<'a> {
    pub(super) fn new(
        store: &'a MessageStore,
        owner: &'a dyn QueueOwner,
        class: Class,
        purpose: Purpose,
    ) -> Self {
        let (batch, others, began_at) = (Vec::new(), Vec::new(), store.wal.appended());
        Self { store, owner, class, purpose, batch, others, batch_bytes: 0, moved: 0, began_at }
    }

    /// Adds a chunk of one queue. If other queues share the chunk, settled messages are written too, because those
    /// queues may need them.
    pub(super) fn add(&mut self, mut live: LiveChunk) -> Result<(), StorageError> {
        live.settled.take_if(|_| live.chunk.is_fanned_out());
        self.add_for(live, Vec::new())
    }

    /// Adds a chunk for all queues that will refer to it, without its settled messages.
    fn add_for(&mut self, live: LiveChunk, others: Vec<(QueueId, Seq)>) -> Result<(), StorageError> {
        let chunk = match &live.settled {
            Some(settled) if settled.count() > 0 => {
                Arc::new(live.chunk.without(settled).for_queues(1 + others.len()))
            }
            _ => live.chunk,
        };
        if chunk.count() == 0 {
            return Ok(());
        }
        let at = self.batch.len();
        self.others.extend(others.into_iter().map(|(queue, first_seq)| (at, queue, first_seq)));
        self.batch_bytes += chunk.bytes().len();
        let (queue, first_seq, summary) = (live.queue, live.first_seq, live.summary);
        self.batch.push(BlockIn { queue, first_seq, chunk, summary });
        let limit = if self.store.wal.is_low() { LOW_BATCH_BYTES } else { BATCH_BYTES };
        if self.batch_bytes >= limit { self.flush() } else { Ok(()) }
    }

    /// No file of the log is released meanwhile, so it must not fill faster than this work goes on. Pacing also ends
    /// when publishers wait anyway, or the broker stops.
    pub(super) fn pace(&self) -> Pace {
        let wal = &self.store.wal;
        let lags = wal.appended().saturating_sub(self.began_at) > self.moved + LAG_BYTES;
        let is_urgent =
            lags || wal.is_congested() || wal.is_low() || self.store.closed.load(Ordering::Relaxed);
        if is_urgent { Pace::AtOnce } else { Pace::InSteps }
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let locations = self.store.segments.write_for(self.purpose, self.pace(), self.class, &self.batch)?;
        // Add all references before any queue can release the block.
        self.others.iter().for_each(|&(at, ..)| self.store.segments.refer(&locations[at]));
        for (at, queue, first_seq) in self.others.drain(..) {
            self.owner.relocated(queue, first_seq, locations[at]);
        }
        for (block, location) in self.batch.drain(..).zip(locations) {
            self.owner.relocated(block.queue, block.first_seq, location);
        }
        self.moved += self.batch_bytes as u64;
        self.batch_bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<u64, StorageError> {
        self.flush()?;
        Ok(self.moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turn_has_at_least_one_file_and_ends_at_the_byte_limit() {
        let live = |bytes: &[u64]| (0..).map(SegmentId).zip(bytes.iter().copied()).collect::<HashMap<_, _>>();
        let files = |count| (0..count).map(SegmentId).collect::<Vec<_>>();
        assert_eq!(for_one_turn(files(3), &live(&[2, 3, 4]), TURN_BYTES, 8).len(), 2);
        let for_one_turn = |files, live: &HashMap<_, _>| for_one_turn(files, live, TURN_BYTES, u64::MAX);
        assert_eq!(for_one_turn(files(3), &live(&[TURN_BYTES * 9, 1, 1])).len(), 1);
        assert_eq!(for_one_turn(files(3), &live(&[TURN_BYTES - 1, 1, 1])).len(), 2);
        assert_eq!(
            for_one_turn(files(3), &live(&[1, 1])).len(),
            3,
            "one of which nothing is known has nothing"
        );
        assert!(for_one_turn(files(0), &live(&[])).is_empty());
    }
}
