//! The batches of messages that are between their routing and their queues. Whoever has changed bindings can wait until
//! no message is on its way by the former ones.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use posthouse_model::sync::RwLock;

/// The pause between two checks for the end of batches.
const PAUSE: Duration = Duration::from_millis(1);

/// Shared by the batches that began between two waits. It keeps the next one alive, so a wait covers all earlier ones.
#[derive(Debug, Default)]
struct Generation {
    next: OnceLock<Arc<Generation>>,
}

/// Held from before messages are routed until they are in their queues, or in the lanes to other nodes.
#[derive(Debug)]
pub struct OpenBatch {
    _generation: Arc<Generation>,
}

/// The open batches of all publishers of a node, with or without a connection.
#[derive(Debug, Default)]
pub struct Batches {
    current: RwLock<Arc<Generation>>,
}

impl Batches {
    pub(crate) fn open(&self) -> OpenBatch {
        OpenBatch { _generation: self.current.read().clone() }
    }

    /// Waits until the batches that are open now have ended. Returns false if that takes longer than `patience`.
    pub fn await_open(&self, patience: Duration) -> bool {
        let (next, until) = (Arc::<Generation>::default(), Instant::now() + patience);
        let former = {
            let former = std::mem::replace(&mut *self.current.write(), next.clone());
            former.next.get_or_init(|| next);
            Arc::downgrade(&former)
        };
        while former.strong_count() > 0 {
            if Instant::now() >= until {
                return false;
            }
            std::thread::sleep(PAUSE);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_wait_covers_all_earlier_batches() {
        let batches = Batches::default();
        assert!(batches.await_open(Duration::ZERO));
        let batch = batches.open();
        assert!(!batches.await_open(Duration::ZERO));
        assert!(!batches.await_open(Duration::ZERO), "it began before the previous wait");
        drop(batch);
        assert!(batches.await_open(Duration::ZERO));
    }

    #[test]
    fn later_batches_are_not_waited_for() {
        let batches = Batches::default();
        let earlier = batches.open();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| batches.await_open(Duration::from_secs(600)));
            while earlier._generation.next.get().is_none() {
                std::thread::yield_now();
            }
            let _later = batches.open();
            drop(earlier);
            assert!(waiting.join().unwrap());
        });
    }
}
