//! Keeps the messages that all streams have in memory within `memory.stream_cache`.
//!
//! One half is for what is read for readers, and the other for the windows of newest messages. A message only
//! compares the sums with their limits. All streams are looked at when one is reached, which then frees a quarter.

use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_storage::StorageError;
use posthouse_storage::segment::SegmentStore;

use crate::memory::Cached;
use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::queue::streams;
use crate::queue::update::{resume_publishers, update};

/// How often streams that wait for room look for blocks that have been used up.
pub const ROOM_PERIOD: Duration = Duration::from_millis(5);

/// The bytes of each half. Neither borrows from the other: different threads allocate them, and memory that one frees
/// stays resident for a while.
fn limit(services: &Services) -> usize {
    services.stream_cache_bytes() / 2
}

/// Has the windows trimmed when they are nearly full. Returns whether they are full, so that publishers must wait.
pub(crate) fn check_windows(services: &Services) -> bool {
    let Some(pager) = services.pager() else { return false };
    let (bytes, limit) = (services.memory().streams().window_bytes(), limit(services));
    if bytes > limit / 8 * 7 {
        pager.trim_windows();
    }
    bytes > limit
}

/// Returns whether the windows have grown halfway from being trimmed to making publishers wait.
pub(super) fn nears_throttle(services: &Services) -> bool {
    services.memory().streams().window_bytes() > limit(services) / 16 * 15
}

/// Pages out the largest windows, which make the largest blocks, and resumes the publishers.
pub fn trim_windows(
    services: &Services,
    all: &[Arc<QueueHandle>],
    segments: &SegmentStore,
) -> Result<(), StorageError> {
    let sizes = all.iter().map(|queue| Cached::of(&queue.lock().machine).window);
    let mut largest: BinaryHeap<_> = sizes.zip(0..all.len()).filter(|(bytes, _)| *bytes > 0).collect();
    let (bytes, limit) = (services.memory().streams().window_bytes(), limit(services));
    // The request may be from before the last trimming has ended.
    let mut excess = if bytes > limit / 8 * 7 { bytes - limit / 8 * 5 } else { 0 };
    while let Some((bytes, index)) = largest.pop().filter(|_| excess > 0) {
        let queue = &all[index];
        // Readers near the end would read back what was just written.
        let is_wanted = queue.lock().machine.stream().is_some_and(|stream| stream.is_window_wanted());
        let keep = if is_wanted { bytes / 2 } else { 0 };
        streams::page_out_to(services, queue, segments, keep)?;
        excess = excess.saturating_sub(bytes - keep);
    }
    all.iter().map(|queue| queue.lock()).filter(|state| !state.paging_out).for_each(resume_publishers);
    Ok(())
}

fn has_room_to_read(services: &Services) -> bool {
    services.memory().streams().read_bytes() < limit(services)
}

/// Whether so much is kept for readers that there will soon be no room to read.
pub(crate) fn is_crowded(services: &Services) -> bool {
    services.memory().streams().read_bytes() > limit(services) / 4 * 3
}

/// Returns a stream's equal share with those that keep something for readers, and with so many `others`.
pub(crate) fn share(services: &Services, others: usize) -> usize {
    limit(services) / 4 * 3 / (services.memory().streams().reading() + others).max(1)
}

fn share_out(services: &Services, queue: &QueueHandle, others: usize) {
    if let Some(stream) = queue.lock().machine.stream() {
        stream.limit_cache(share(services, others));
    }
}

/// Trims what no publisher does. While there is no room to read, streams also lose claimed blocks that they had at the
/// last call already: slow readers must not hold up others. Called ten times a second.
pub fn review(services: &Services, all: impl Iterator<Item = Arc<QueueHandle>>) {
    check_windows(services);
    if has_room_to_read(services) {
        return;
    }
    let all: Vec<_> = all.filter(|queue| Cached::of(&queue.lock().machine).read > 0).collect();
    all.iter().for_each(|queue| share_out(services, queue, 0));
    for queue in &all {
        update(services, queue, |state, _| {
            if let Some(stream) = state.machine.stream()
                && stream.age_cache()
                && is_crowded(services)
            {
                stream.clear_cache();
            }
        });
    }
}

/// The streams that have something to read, in the order of their turns.
#[derive(Debug, Default)]
pub struct Turns {
    line: VecDeque<Arc<QueueHandle>>,
    /// When all streams were last searched for room.
    full_at: Option<Instant>,
}

impl Turns {
    /// Puts a stream at the end of the line.
    pub fn push(&mut self, stream: Arc<QueueHandle>) {
        self.line.push_back(stream);
    }

    /// Whether no stream is waiting.
    pub fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    /// Takes the first one, if the cache has room or `all` streams can make some.
    pub fn next<I: Iterator<Item = Arc<QueueHandle>>>(
        &mut self,
        services: &Services,
        all: impl FnOnce() -> I,
    ) -> Option<Arc<QueueHandle>> {
        let first = self.line.front()?;
        share_out(services, first, self.line.len());
        if !has_room_to_read(services) {
            if self.full_at.is_some_and(|at| at.elapsed() < ROOM_PERIOD) {
                return None;
            }
            all().for_each(|queue| share_out(services, &queue, self.line.len()));
            self.full_at = Some(Instant::now());
        }
        self.line.pop_front_if(|_| has_room_to_read(services))
    }
}
