//! When a returned message is ready again, in queues that delay retries.
//!
//! Times are rounded up to slots, so that messages requeued together with the same delay share one entry.

use posthouse_model::queue_record::attempts::Return;

/// The finest slot.
const SLOT_MS_MIN: u64 = 8;

/// A slot is at most this fraction of the delay, except for the finest slot.
const SLOTS_OF_DELAY: u64 = 128;

/// Why and when messages are requeued.
#[derive(Clone, Copy, Debug)]
pub struct Requeue {
    /// The reason.
    pub why: Return,
    /// When, in milliseconds since the Unix epoch; it does not matter in a queue that delays nothing.
    pub now_ms: u64,
}

/// Returns the length of the slots for that delay: a power of two, so that they nest.
fn slot_ms(delay_ms: u64) -> u64 {
    let most = (delay_ms / SLOTS_OF_DELAY).max(SLOT_MS_MIN);
    1 << most.ilog2()
}

/// Returns when a message requeued at `now_ms` is ready again: the end of the slot in which its delay ends.
pub(crate) fn due_ms(now_ms: u64, delay_ms: u64) -> u64 {
    now_ms.saturating_add(delay_ms).next_multiple_of(slot_ms(delay_ms))
}
