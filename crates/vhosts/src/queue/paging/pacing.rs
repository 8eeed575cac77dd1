//! Decides whether paging may wait for the disk. It does so to keep confirms fast, but not if publishers would be
//! throttled for it.

use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;
use posthouse_storage::segment::Pace;

use super::{THROTTLE_BYTES, stream_cache};
use crate::queue::handle::{Machine, QueueHandle};
use crate::queue::services::Services;
use crate::queue::streams;

/// How long paging is not paced after memory was nearly full. The first paced write waits for all before it, so a
/// heavy load must not change back and forth.
const HURRY_TIME: Duration = Duration::from_secs(2);

/// When memory was last nearly full.
#[derive(Debug, Default)]
pub(super) struct Hurry(Mutex<Option<Instant>>);

impl Hurry {
    fn pace(&self, is_filling: bool, now: Instant) -> Pace {
        let mut filled = self.0.lock();
        if is_filling {
            *filled = Some(now);
        }
        if filled.is_some_and(|at| now < at + HURRY_TIME) { Pace::AtOnce } else { Pace::InSteps }
    }
}

/// Returns the pace for the next blocks of a queue. The caller does not hold its lock.
pub(crate) fn pace(services: &Services, queue: &QueueHandle) -> Pace {
    let is_filling = match &mut queue.lock().machine {
        Machine::Queue(machine) => machine.waiting_bytes() >= THROTTLE_BYTES / 8 * 7,
        Machine::Stream(stream) => streams::nears_throttle(stream) || stream_cache::nears_throttle(services),
    };
    let is_filling = is_filling || services.is_over_budget();
    services.pager().map_or(Pace::AtOnce, |pager| pager.hurry.pace(is_filling, Instant::now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pacing_resumes_some_time_after_memory_was_nearly_full() {
        let (hurry, start) = (Hurry::default(), Instant::now());
        assert_eq!(hurry.pace(false, start), Pace::InSteps);
        assert_eq!(hurry.pace(true, start), Pace::AtOnce);
        assert_eq!(hurry.pace(false, start + HURRY_TIME / 2), Pace::AtOnce);
        assert_eq!(hurry.pace(false, start + HURRY_TIME), Pace::InSteps);
    }
}
