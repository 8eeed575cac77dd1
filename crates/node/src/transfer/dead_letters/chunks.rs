//! Reads the chunks of dead letters.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::removal::moves::MoveBatch;
use posthouse_storage::segment::Location;

/// Limit of cached chunks.
const RECENT_MAX: usize = 4;

/// The chunks of one queue's parcels. Those that were read last are cached: where scattered messages are dead-lettered,
/// a chunk has thousands of parcels, and parcels of a few chunks alternate where several consumers reject.
#[derive(Default)]
pub(super) struct Reading {
    recent: VecDeque<(Seq, Arc<Chunk>)>,
}

impl Reading {
    /// Returns a parcel's chunk, which `read` gets if it is not in memory; `None` if it cannot be read.
    pub(super) fn chunk_of(
        &mut self,
        parcel: &MoveBatch<Location>,
        read: impl FnOnce() -> Option<Arc<Chunk>>,
    ) -> Option<Arc<Chunk>> {
        if let Some(chunk) = parcel.page_state.chunk() {
            return Some(chunk.clone());
        }
        if let Some((_, chunk)) = self.recent.iter().find(|(first_seq, _)| *first_seq == parcel.first_seq) {
            return Some(chunk.clone());
        }
        let chunk = read()?;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((parcel.first_seq, chunk.clone()));
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_queue::chunks::PageState;
    use posthouse_queue::removal::moves::Run;
    use posthouse_queue::removal::removed::Reason;
    use posthouse_storage::segment::{Class, SegmentId};

    use crate::transfer::dead_letters::chunks::*;

    fn parcel(first_seq: Seq, at: Seq) -> MoveBatch<Location> {
        let location = Location {
            file: SegmentId(1),
            class: Class::Durable,
            shared: false,
            offset: 0,
            len: 100,
            records: 1,
        };
        let run = Run { first: first_seq + at, last: first_seq + at, reason: Reason::Rejected };
        MoveBatch { run, failures: 0, amendment: None, first_seq, page_state: PageState::Stored(location) }
    }

    #[test]
    fn each_chunk_is_read_once_when_parcels_of_a_few_alternate() {
        let mut reading = Reading::default();
        let mut reads = 0;
        for at in 0..100 {
            for first_seq in [0, 1000, 2000, 3000] {
                let chunk = reading.chunk_of(&parcel(first_seq, 2 * at), || {
                    reads += 1;
                    Some(Arc::new(ChunkBuilder::default().finish()))
                });
                assert!(chunk.is_some());
            }
        }
        assert_eq!(reads, 4);
        assert!(reading.chunk_of(&parcel(4000, 0), || None).is_none());
        reading.chunk_of(&parcel(4000, 0), || Some(Arc::new(ChunkBuilder::default().finish())));
        assert_eq!(reading.recent.len(), RECENT_MAX, "the oldest is evicted");
    }
}
