//! Lets a queue that is restored or replaced read its blocks.

use std::sync::Arc;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::durable::Segments;
use posthouse_storage::segment::{Location, SegmentStore};
use tracing::error;

use crate::queue::handle::QueueHandle;

/// Reads the segments for one queue.
pub struct SegmentsOfQueue<'a> {
    /// The segments; none when everything is in memory only.
    pub segments: Option<&'a SegmentStore>,
    /// The id of the queue.
    pub id: QueueId,
    /// The name of the queue, for the log.
    pub name: &'a str,
}

impl<'a> SegmentsOfQueue<'a> {
    /// Prepares to read the blocks of this queue.
    pub fn new(queue: &'a QueueHandle, segments: Option<&'a SegmentStore>) -> Self {
        Self { segments, id: queue.id, name: &queue.definition.name }
    }
}

impl Segments<Location> for SegmentsOfQueue<'_> {
    fn bytes(&self, at: Location) -> u32 {
        at.len
    }

    fn read(&mut self, first_seq: Seq, at: Location) -> Option<Arc<Chunk>> {
        match self.segments?.read(&at, self.id, first_seq) {
            Ok(chunk) => Some(Arc::new(chunk)),
            Err(problem) => {
                error!(queue = self.name, %problem, "duplicates may be accepted: cannot read messages");
                None
            }
        }
    }
}
