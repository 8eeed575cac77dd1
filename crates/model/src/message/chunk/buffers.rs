//! A pool of buffers for large chunks.
//!
//! Under load chunks are made by one thread and dropped by another thousands of times a second, all of about the size
//! of a read. With the allocator alone, memory freed on one thread stays unused while another thread allocates more:
//! the process grew by up to 40 MB around 7 MB in use. So a dropped chunk puts its buffer here for the next one. There
//! is one lock, taken once per chunk, and the pool is bounded.

use crate::sync::Mutex;

/// Bytes of a pooled buffer: as much as a publisher appends at once.
pub const BUFFER_BYTES: usize = 256 << 10;

/// Smaller chunks do not use the pool, because they would waste more than half of a buffer.
const POOLED_BYTES_MIN: usize = BUFFER_BYTES / 2;

/// Unused buffers in the pool at most: 4 MiB, more than the chunks that are dropped at once after they were written to
/// segments.
const SPARE_MAX: usize = 16;

static SPARE: Pool = Pool { spare: Mutex::new(Vec::new()) };

/// Takes a buffer with a capacity of at least `bytes`. It contains bytes of an earlier use.
pub fn take(bytes: usize) -> Vec<u8> {
    SPARE.take(bytes)
}

/// Returns a buffer to the pool, if it has the pooled size.
pub(crate) fn give(buffer: Vec<u8>) {
    SPARE.give(buffer);
}

struct Pool {
    spare: Mutex<Vec<Vec<u8>>>,
}

impl Pool {
    fn take(&self, bytes: usize) -> Vec<u8> {
        if !(POOLED_BYTES_MIN..=BUFFER_BYTES).contains(&bytes) {
            return Vec::with_capacity(bytes);
        }
        let spare = self.spare.lock().pop();
        spare.unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES))
    }

    fn give(&self, buffer: Vec<u8>) {
        if buffer.capacity() == BUFFER_BYTES {
            let mut spare = self.spare.lock();
            if spare.len() < SPARE_MAX {
                spare.push(buffer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        Pool { spare: Mutex::new(Vec::new()) }
    }

    #[test]
    fn returned_buffer_is_reused() {
        let pool = pool();
        let mut first = pool.take(200_000);
        first.extend_from_slice(b"abc");
        let place = first.as_ptr();
        pool.give(first);
        let again = pool.take(BUFFER_BYTES);
        assert_eq!((again.as_ptr(), again.capacity()), (place, BUFFER_BYTES));
        let other = pool.take(BUFFER_BYTES);
        assert_ne!(other.as_ptr(), place);
    }

    #[test]
    fn other_sizes_are_left_to_the_allocator() {
        let pool = pool();
        for bytes in [0, POOLED_BYTES_MIN - 1, BUFFER_BYTES + 1] {
            let buffer = pool.take(bytes);
            assert_eq!(buffer.capacity(), bytes);
            pool.give(buffer);
        }
        assert!(pool.spare.lock().is_empty());
    }

    #[test]
    fn pooled_buffers_are_bounded() {
        let pool = pool();
        let all: Vec<_> = (0..2 * SPARE_MAX).map(|_| pool.take(BUFFER_BYTES)).collect();
        all.into_iter().for_each(|buffer| pool.give(buffer));
        assert_eq!(pool.spare.lock().len(), SPARE_MAX);
    }
}
