//! Decides which batches become chunks of their own, which their queues share in memory and on disk.
//!
//! Other batches are copied to the last chunk of each queue, so that slow publishers do not make a chunk per message:
//! a queue keeps a descriptor of each chunk in memory, also while the chunk is on disk.

use posthouse_storage::segment::SHARED_BYTES_MIN;

use crate::queue::services::Services;

/// A batch of this size is always a chunk of its own.
pub const OWN_CHUNK_BYTES: usize = 16 << 10;

/// Whether a batch of so many bytes for so many queues becomes a chunk of its own.
#[inline]
pub fn is_own_chunk(services: &Services, bytes: usize, queues: usize) -> bool {
    bytes >= OWN_CHUNK_BYTES || bytes >= SHARED_BYTES_MIN && queues > 1 && has_room_for_descriptors(services)
}

/// Descriptors cannot be paged out, so those of small batches must not grow until publishers are blocked.
fn has_room_for_descriptors(services: &Services) -> bool {
    services.memory().index_bytes() < services.memory_budget_bytes() / 4
}
