//! How the process obtains memory from the kernel and releases it.

use std::time::Duration;

use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};
use posthouse_vhosts::memory::allocator::release_free_pages;
use tokio::runtime::Builder;

/// How long a thread for blocking work waits for more. Tokio gives the work to its threads in turn, so with its default
/// of 10 s a few calls a second keep all threads of the largest burst alive, each with its own free memory.
const SPARE_THREAD_LIFE: Duration = Duration::from_millis(250);

/// The free memory that the allocator keeps for a busy node is half of such a watermark.
pub(crate) const SMALL_WATERMARK_BYTES: u64 = 128 << 20;

/// Lets the allocator return free memory to the kernel after a second, or at once if the node `is_small`. The
/// allocator's own variable has precedence.
pub(crate) fn limit_free_cache(is_small: bool) {
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    if is_small && std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
}

/// Returns the builder of a runtime whose idle threads keep little memory.
pub(crate) fn runtime_builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.thread_keep_alive(SPARE_THREAD_LIFE).on_thread_park(release_free_pages);
    builder
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::time::Instant;

    use super::*;

    fn resident_bytes() -> u64 {
        posthouse_platform::own_usage().unwrap().resident_bytes
    }

    #[test]
    fn free_memory_is_released_while_idle() {
        let used = black_box(vec![1_u8; 256 << 20]);
        let before = resident_bytes();
        drop(used);
        let start = Instant::now();
        while resident_bytes() + (128 << 20) > before {
            assert!(start.elapsed() < Duration::from_secs(60), "free memory was not released");
            std::thread::sleep(Duration::from_millis(50));
            release_free_pages();
        }
    }
}
