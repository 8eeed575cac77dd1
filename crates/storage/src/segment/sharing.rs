//! Writes a chunk of several queues once, by remembering where each was written.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use posthouse_model::message::chunk::Chunk;

use super::appender::Appender;
use super::{BlockIn, Location, SegmentStore};
use crate::error::StorageError;

/// A batch for several queues is worth a block of its own from this size on. Each queue keeps a descriptor of the
/// block in memory, which takes about 3 % of such a batch.
pub const SHARED_BYTES_MIN: usize = 4 << 10;

/// The shared blocks of one class whose chunk is still in memory. A chunk is identified by its address, which is not
/// reused while the weak reference here exists.
#[derive(Default)]
pub(super) struct Shared {
    by_address: HashMap<usize, (Weak<Chunk>, Location)>,
    /// Number of entries at which those without a chunk are removed.
    sweep_at: usize,
}

impl Shared {
    /// Returns the location of a chunk's block, if it was written. The block may be dead.
    fn find(&self, chunk: &Arc<Chunk>) -> Option<Location> {
        self.by_address.get(&address(chunk)).map(|(_, location)| *location)
    }

    fn note(&mut self, chunk: &Arc<Chunk>, location: Location) {
        /// With fewer entries, none are removed.
        const SWEEP_MIN: usize = 256;
        self.by_address.insert(address(chunk), (Arc::downgrade(chunk), location));
        if self.by_address.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.by_address.retain(|_, (chunk, _)| chunk.strong_count() > 0);
            self.by_address.shrink_to(2 * self.by_address.len());
            self.sweep_at = 2 * self.by_address.len();
        }
    }
}

fn address(chunk: &Arc<Chunk>) -> usize {
    Arc::as_ptr(chunk) as usize
}

/// The location of a block in a batch of writes.
enum Place {
    /// It was written before; the reference is counted.
    Found(Location),
    /// That of the block with this index among those to be written.
    Written(usize),
    /// The same, once more.
    Again(usize),
}

impl Appender {
    /// Appends the blocks that were not written before, and adds the locations of all to `placed`; after an error it
    /// has those to be released, in any order.
    pub(super) fn place(
        &mut self,
        store: &SegmentStore,
        blocks: &[BlockIn],
        placed: &mut Vec<Location>,
    ) -> Result<(), StorageError> {
        if !blocks.iter().any(BlockIn::is_shared) {
            return self.append(store, &blocks.iter().collect::<Vec<_>>(), placed);
        }
        let (places, fresh) = self.plan(store, blocks);
        let mut written = Vec::with_capacity(fresh.len());
        let result = self.append(store, &fresh, &mut written);
        if result.is_err() {
            let found = places.iter().filter_map(|place| match place {
                Place::Found(location) => Some(*location),
                Place::Written(_) | Place::Again(_) => None,
            });
            placed.extend(found.chain(written));
            return result;
        }
        for (block, location) in fresh.iter().zip(&written).filter(|(block, _)| block.is_shared()) {
            self.shared.note(&block.chunk, *location);
        }
        let mut files = store.files.lock();
        placed.extend(places.into_iter().map(|place| match place {
            Place::Found(location) => location,
            Place::Written(at) => written[at],
            Place::Again(at) => {
                files.add(&written[at]);
                written[at]
            }
        }));
        Ok(())
    }

    /// Finds the location of each block, and which of them must be written.
    fn plan<'a>(&self, store: &SegmentStore, blocks: &'a [BlockIn]) -> (Vec<Place>, Vec<&'a BlockIn>) {
        let mut fresh = Vec::new();
        let mut fresh_by_address = HashMap::new();
        let places = blocks.iter().map(|block| {
            let next = fresh.len();
            if block.is_shared() {
                let found = self.shared.find(&block.chunk);
                if let Some(location) = found.filter(|location| store.files.lock().share(location)) {
                    return Place::Found(location);
                }
                let at = *fresh_by_address.entry(address(&block.chunk)).or_insert(next);
                if at < next {
                    return Place::Again(at);
                }
            }
            fresh.push(block);
            Place::Written(next)
        });
        (places.collect(), fresh)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Class, SegmentId};
    use super::*;

    #[test]
    fn dropped_chunks_are_removed_from_the_shared_map() {
        let mut shared = Shared::default();
        let location = Location {
            file: SegmentId(1),
            class: Class::Durable,
            shared: true,
            offset: 24,
            len: 99,
            records: 1,
        };
        let kept: Vec<_> = (0..300).map(|_| Arc::new(Chunk::default())).collect();
        kept.iter().for_each(|chunk| shared.note(chunk, location));
        for _ in 0..10_000 {
            shared.note(&Arc::new(Chunk::default()), location);
        }
        assert!(kept.iter().all(|chunk| shared.find(chunk) == Some(location)));
        assert!(shared.by_address.len() <= 2 * kept.len(), "{} entries", shared.by_address.len());
    }
}
