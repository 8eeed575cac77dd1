//! Limits the memory that messages take: pages them out to segments and in again, and throttles publishers.
//!
//! One thread writes, and up to four read. A queue has at most one request to write and one to read at a time.

use std::sync::Arc;

use posthouse_storage::segment::SegmentStore;

use crate::connection::waker::SessionWaker;
use crate::queue::handle::{Intake, Machine, QueueHandle, QueueState};
use crate::queue::services::Services;
use crate::queue::streams;
pub(crate) use pacing::pace;
pub(crate) use page_in::{FailedRead, note_failed_read};
pub use page_in::{READ_AGAIN_AFTER, Unread, read_chunk};
pub(crate) use page_out::{WRITE_BYTES, in_turns};
pub use page_out::{note_written, write_chunks};

/// Memory of one queue above which it is paged out, if consumers do not drain it.
const PAGE_OUT_BYTES: usize = 2 << 20;

/// The page-out threshold while all queues together are over the budget.
const PAGE_OUT_BYTES_TIGHT: usize = 256 << 10;

/// Memory of one queue above which its publishers are throttled while consumers drain it or it is paged out.
const THROTTLE_BYTES: usize = 4 << 20;

/// Bytes that stay in memory ahead of the cursor when a queue is paged out.
const IN_MEMORY_BYTES: usize = 1 << 20;

/// Bytes that stay in memory while all queues together are over the budget and the queue has consumers.
const IN_MEMORY_BYTES_TIGHT: usize = 64 << 10;

/// Paging out less is not worth a write.
const WRITE_BYTES_MIN: usize = 16 << 10;

/// Memory of one queue above which it is paged out even though consumers drain it.
const PAGE_OUT_ALWAYS_BYTES: usize = 64 << 20;

/// Called under the queue's lock after messages arrived. Pages the queue out if too much is in memory. Returns whether
/// its publishers should pause, for that reason or because messages that must leave it cannot be moved as fast.
pub fn after_push(
    services: &Services,
    queue: &Arc<QueueHandle>,
    state: &mut QueueState,
    now_ms: u64,
) -> bool {
    page_out_excess(services, queue, state, now_ms)
        || state.machine.has_too_many_drops()
        || state.has_intake(Intake::Throttled)
        || queue.brake.holds()
}

fn page_out_excess(
    services: &Services,
    queue: &Arc<QueueHandle>,
    state: &mut QueueState,
    now_ms: u64,
) -> bool {
    let over_budget = services.is_over_budget();
    let machine = match &mut state.machine {
        Machine::Queue(machine) => machine,
        Machine::Stream(stream) => {
            stream.synced(services.durable());
            let (page_out, throttle) =
                (streams::must_page_out(stream, over_budget), streams::must_throttle(stream));
            if page_out {
                start_page_out(services, queue, state);
            }
            return stream_cache::check_windows(services) || throttle && state.paging_out;
        }
    };
    let bytes = machine.memory_bytes();
    if bytes < if over_budget { PAGE_OUT_BYTES_TIGHT } else { PAGE_OUT_BYTES } {
        return false;
    }
    let (waiting, ready) = (machine.waiting_bytes(), machine.ready());
    // Consumers that keep up may empty the queue before anything is written to disk.
    let unacknowledged = bytes.saturating_sub(waiting);
    let draining = state.drain.is_fast(now_ms, state.counters.delivered, ready);
    if !draining || over_budget || unacknowledged >= THROTTLE_BYTES || waiting >= PAGE_OUT_ALWAYS_BYTES {
        start_page_out(services, queue, state);
    }
    waiting >= THROTTLE_BYTES && (draining || state.paging_out)
}

/// Whether publishers to the queue are throttled.
pub fn is_throttled(state: &mut QueueState) -> bool {
    if state.waiting.is_empty() {
        return false;
    }
    let may_wait = state.drain.fast || state.paging_out;
    state.machine.has_too_many_drops()
        || may_wait && state.machine.queue().is_some_and(|machine| machine.waiting_bytes() >= THROTTLE_BYTES)
}

/// Whether a publisher stays throttled, because consumers or the disk are still freeing memory.
#[inline]
pub fn must_wait(services: &Services, queue: &Arc<QueueHandle>, now_ms: u64) -> bool {
    let mut state = queue.lock();
    !state.deleted && after_push(services, queue, &mut state, now_ms)
}

fn start_page_out(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    if let Some(pager) = services.pager().filter(|_| !state.paging_out) {
        state.paging_out = true;
        pager.page_out(queue);
    }
}

/// Takes the throttled publishers that may resume after messages were delivered or removed.
pub(crate) fn take_resumable(state: &mut QueueState) -> Vec<Arc<SessionWaker>> {
    // Publishers of a stream wait for the disk, not for consumers.
    let is_relieved =
        state.machine.queue().is_some_and(|machine| machine.waiting_bytes() < THROTTLE_BYTES / 2);
    if is_relieved && !state.has_intake(Intake::Throttled) { state.waiting.take() } else { Vec::new() }
}

/// Pages out each queue while all together are over the budget. Queues without publishers would stay in memory for ever
/// otherwise, and enough of them would throttle every publisher for good.
pub fn page_out_all(services: &Services, queues: impl IntoIterator<Item = Arc<QueueHandle>>) {
    if services.pager().is_none() || !services.is_over_budget() {
        return;
    }
    for queue in queues {
        let mut state = queue.lock();
        if state.machine.memory_bytes() > in_memory_bytes(&state.machine, true) + WRITE_BYTES_MIN {
            start_page_out(services, &queue, &mut state);
        }
    }
}

/// Bytes that stay in memory ahead of the cursor when a queue is paged out.
fn in_memory_bytes(machine: &Machine, over_budget: bool) -> usize {
    match over_budget {
        false => IN_MEMORY_BYTES,
        true if machine.consumers().is_empty() => 0,
        true => IN_MEMORY_BYTES_TIGHT,
    }
}

/// Requests that messages be paged in. Called under the queue's lock when the next message to deliver is not in memory.
#[inline]
pub fn request_page_in(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    if let Some(pager) = services.pager().filter(|_| !state.paging_in) {
        state.paging_in = true;
        pager.page_in(queue);
    }
}

/// Pages in the blocks that consumers of a stream wait for. Called under its lock when a consumer has taken messages or
/// was cancelled.
pub(crate) fn read_for_stream(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    let Some(stream) = state.machine.stream() else { return };
    if stream.asks_for_fetches() {
        services.pager().inspect(|pager| pager.fetch(queue));
    }
    if stream.has_work() {
        request_page_in(services, queue, state);
    }
}

/// Requests the chunks whose details a queue needs and does not know.
#[inline]
pub fn survey(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    if state.machine.queue().is_some_and(|machine| !machine.is_surveyed()) {
        request_page_in(services, queue, state);
    }
}

/// Releases space in segments that a queue no longer uses.
#[inline]
pub fn release(state: &mut QueueState, segments: &SegmentStore) {
    for location in &state.machine.take_released() {
        std::hint::cold_path();
        segments.release(location);
    }
}

mod pacing;
pub mod page_in;
pub mod page_out;
pub mod pager;
pub mod stream_cache;
