//! Admits compressed batches. A few bytes of input can become many megabytes, so a batch waits before it is
//! decompressed, while earlier ones that are not stored or paged out yet fill the pool.

use std::sync::Arc;

use super::line::Line;
use super::{Charge, MemoryUse, Purpose, SMALL_BYTES};
use crate::connection::waker::SessionWaker;

#[derive(Debug, Default)]
pub(super) struct Unpackers {
    /// The most bytes that the batches which are being decompressed may take. An estimate, so it is not shown.
    reserved_bytes: usize,
    pub(super) line: Line,
}

/// The permission to decompress.
#[derive(Debug)]
#[must_use]
pub struct Unpacking {
    /// None for input that is not compressed, or stays small.
    memory: Option<Arc<MemoryUse>>,
    reserved_bytes: usize,
}

impl MemoryUse {
    /// Asks to decompress input to at most so many bytes. Returns none if it must wait; the session is woken to ask
    /// again.
    pub fn begin_unpacking(
        self: &Arc<Self>,
        bytes: usize,
        session: &Arc<SessionWaker>,
        is_congested: impl FnOnce() -> bool,
    ) -> Option<Unpacking> {
        if bytes <= SMALL_BYTES {
            return Some(Unpacking { memory: None, reserved_bytes: 0 });
        }
        // The log may still have the batches of connections that have ended.
        let (memory, is_congested) = (self, is_congested());
        let mut unpackers = memory.unpackers.lock();
        let has_room = !is_congested
            && !memory.is_behind()
            && unpackers.reserved_bytes + memory.burst_bytes() < memory.room(Purpose::Unpacked);
        unpackers.line.admits(session, has_room).then(|| {
            // The decompressed bytes, and the records that are made of them.
            let reserved_bytes = 2 * bytes;
            unpackers.reserved_bytes += reserved_bytes;
            Unpacking { memory: Some(memory.clone()), reserved_bytes }
        })
    }
}

impl Unpacking {
    /// Counts the records that have come of it. The result must be kept until they are stored or refused.
    pub fn charge(&self, bytes: usize) -> Option<Charge> {
        self.memory.as_ref().map(|memory| memory.charge(Purpose::Unpacked, bytes))
    }
}

impl Drop for Unpacking {
    fn drop(&mut self) {
        if let Some(memory) = &self.memory {
            let mut unpackers = memory.unpackers.lock();
            unpackers.reserved_bytes -= self.reserved_bytes;
            unpackers.line.wake_first();
        }
    }
}
