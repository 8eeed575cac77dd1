//! Unpacks packs for the readers that cannot use them as they are.
//!
//! A reader that meets such a pack stops with an [`Unpacking`]. Its caller runs that without the stream's lock, and
//! hands it back. Readers that meet the same pack meanwhile get the same one, so the work is done once.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::message::pack::{Pack, Unpack};

use super::Stream;
use super::reader::{Reader, Stopped};
use super::slices::{HELD_BYTES, SLICE_BYTES, SPARE_BYTES, Slice};
use crate::delivery::consumers::ConsumerId;

/// A pack that cannot be unpacked, or a part of an object that is missing or damaged. No reader passes over it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unreadable {
    /// The numbers that it stands for.
    pub numbers: Range<Seq>,
    /// The cause.
    pub error: String,
}

/// A pack to be unpacked, with the records after it that fit into the same slice.
#[derive(Debug)]
pub struct Unpacking {
    pub(super) numbers: Range<Seq>,
    /// The number that a chunk's delta 0 stands for, the chunk, and a range of its bytes.
    pieces: Vec<(Seq, Arc<Chunk>, Range<usize>)>,
    result: OnceLock<Result<Vec<Slice>, Unreadable>>,
}

impl Unpacking {
    /// Does the work, or waits for the thread that has begun it, which takes less time.
    pub fn run(&self, unpack: Unpack) {
        self.result.get_or_init(|| self.slices(unpack));
    }

    fn slices(&self, unpack: Unpack) -> Result<Vec<Slice>, Unreadable> {
        let mut parts = Vec::new();
        'pieces: for (base, chunk, bytes) in &self.pieces {
            for record in Records::new(&chunk.bytes()[bytes.clone()]) {
                let first = base + Seq::from(record.delta());
                let numbers = first..first + Seq::from(record.span());
                match record.is_packed().then(|| unpack(&record)).transpose() {
                    Ok(Some(all)) if numbers == self.numbers && all.memory_bytes() <= 2 * SLICE_BYTES => {
                        return Ok(vec![Slice { numbers, chunk: Arc::new(all) }]);
                    }
                    Ok(unpacked) => parts.push((numbers, record, unpacked)),
                    Err(error) if parts.is_empty() => {
                        return Err(Unreadable { numbers, error: error.to_string() });
                    }
                    // Readers get what precedes it, and then meet it first.
                    Err(_) => break 'pieces,
                }
            }
        }
        let end = parts.last().map_or(self.numbers.start, |(numbers, ..)| numbers.end);
        let plain = parts.iter().map(|(numbers, record, unpacked)| match unpacked {
            Some(chunk) => (numbers.start, chunk.bytes()),
            None => (numbers.start - Seq::from(record.delta()), record.bytes()),
        });
        Ok(sliced(self.numbers.start..end, &plain.collect::<Vec<_>>()))
    }
}

/// Copies records into slices that cover `numbers`. Each part comes with the number that its delta 0 stands for.
fn sliced(numbers: Range<Seq>, parts: &[(Seq, &[u8])]) -> Vec<Slice> {
    let mut left: usize = parts.iter().map(|(_, bytes)| bytes.len()).sum();
    let (mut slices, mut first, mut builder) = (Vec::new(), numbers.start, ChunkBuilder::default());
    for (base, bytes) in parts {
        for record in Records::new(bytes) {
            let seq = base + Seq::from(record.delta());
            if !builder.is_empty() && builder.bytes().len() + record.len() > SLICE_BYTES {
                let chunk = Arc::new(std::mem::take(&mut builder).finish());
                slices.push(Slice { numbers: first..seq, chunk });
                first = seq;
            }
            if builder.is_empty() {
                builder = ChunkBuilder::with_capacity(left.min(SLICE_BYTES).max(record.len()));
            }
            builder.copy_record_as(record.bytes(), (seq - first) as u32);
            left -= record.len();
        }
    }
    slices.push(Slice { numbers: first..numbers.end, chunk: Arc::new(builder.finish()) });
    slices
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns what must be [run](Unpacking::run) and [handed back](Self::unpacked) before a reader gets more, if its
    /// last take has ended at a limit without any message.
    pub fn unpacking_for(&self, id: ConsumerId) -> Option<Arc<Unpacking>> {
        match self.readers.get(&id)?.stopped.as_ref()? {
            Stopped::AtPack(unpacking) => Some(unpacking.clone()),
            Stopped::Failed(_) => None,
        }
    }

    /// Caches what was unpacked for a reader, which should take before the stream is unlocked. Returns a failure unless
    /// it was also the last one, so that clients that try again do not flood the log.
    pub fn unpacked(&mut self, id: ConsumerId) -> Option<Unreadable> {
        let unpacking = self.unpacking_for(id)?;
        let result = unpacking.result.get()?;
        let (reader, slices) = (self.readers.get_mut(&id)?, &mut self.cache.unpacked);
        reader.stopped = None;
        // Another reader may have been first, or compaction may have replaced the pack.
        if !slices.end(&unpacking) {
            return None;
        }
        match result {
            Ok(new) => {
                slices.insert(new);
                // As the last one used, the reader's own slice stays.
                slices.get(reader.cursor);
                self.cache.is_fresh = true;
                self.trim_slices(HELD_BYTES, SPARE_BYTES);
                None
            }
            Err(failure) => {
                reader.stopped = Some(Stopped::Failed(Box::new(failure.clone())));
                let first = failure.numbers.start;
                (slices.last_failed.replace(first) != Some(first)).then(|| failure.clone())
            }
        }
    }

    /// Returns the messages at which a reader has stopped until it is moved.
    pub fn failure_of(&self, id: ConsumerId) -> Option<&Unreadable> {
        match self.readers.get(&id)?.stopped.as_ref()? {
            Stopped::Failed(failure) => Some(failure),
            Stopped::AtPack(_) => None,
        }
    }

    /// Frees unpacked messages, except the slices that readers are in, and up to `ahead_bytes` of their packs.
    pub fn trim_unpacked(&mut self, ahead_bytes: usize) {
        self.trim_slices(ahead_bytes, 0);
    }

    fn trim_slices(&mut self, ahead_bytes: usize, spare_bytes: usize) {
        let cursors = self.readers.values().map(|reader| reader.cursor);
        self.cache.unpacked.trim(cursors, ahead_bytes, spare_bytes);
    }

    /// Stops a reader at the pack that starts at `offset`, in a chunk that covers these numbers.
    pub(super) fn stop_at_pack(
        &mut self,
        id: ConsumerId,
        covers: (Seq, Seq),
        chunk: &Arc<Chunk>,
        offset: u32,
    ) {
        let Some((reader, record)) = self.readers.get(&id).zip(chunk.record_at(offset)) else { return };
        let first = covers.0 + Seq::from(record.delta());
        let unpacking = match self.cache.unpacked.begun_at(first) {
            Some(unpacking) => unpacking,
            None => {
                let unpacking = Arc::new(self.plan_unpacking(reader, first, covers, chunk, offset));
                self.cache.unpacked.begin(&unpacking);
                unpacking
            }
        };
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.stopped = Some(Stopped::AtPack(unpacking));
        }
    }

    fn plan_unpacking(
        &self,
        reader: &Reader,
        first: Seq,
        (base, mut next): (Seq, Seq),
        chunk: &Arc<Chunk>,
        offset: u32,
    ) -> Unpacking {
        let below = self.cache.unpacked.next_after(first).min(first.saturating_add(u32::MAX.into()));
        let later = self.window.from(next);
        let later = later.take_while(|it| std::mem::replace(&mut next, it.end_seq()) == it.first_seq);
        let later = later.map(|it| (it.first_seq, &it.chunk, 0));
        let (mut pieces, mut end, mut bytes) = (Vec::new(), first, 0);
        for (base, chunk, from) in std::iter::once((base, chunk, offset as usize)).chain(later) {
            let mut to = from;
            for record in Records::new(&chunk.bytes()[from..]) {
                let (pack, after) = (Pack::of(&record), base + Seq::from(record.delta() + record.span()));
                bytes += pack.map_or(0, |pack| pack.unpacked_bytes as usize).max(record.len());
                let is_needless =
                    || pack.is_some_and(|it| reader.takes_whole(&it) || !reader.matches(&record));
                if end > first && (bytes > SLICE_BYTES || after > below || is_needless()) {
                    break;
                }
                (end, to) = (after, to + record.len());
            }
            pieces.push((base, chunk.clone(), from..to));
            if to < chunk.bytes().len() {
                break;
            }
        }
        Unpacking { numbers: first..end, pieces, result: OnceLock::new() }
    }
}
