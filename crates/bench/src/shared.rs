//! State shared by the threads of a run: flags, counters, the clock. Each counter has one writer and is written once
//! per read or write, never per message.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use posthouse_model::sync::Mutex;

/// A counter on a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Counter(AtomicU64);

impl Counter {
    /// Sets the counter. Only its single writer may call this.
    pub(super) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Reads the counter; the value may be slightly stale.
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One per producer.
#[derive(Default)]
pub(super) struct ProducerCounters {
    /// Written to the socket.
    pub(super) published: Counter,
    /// Acked by the broker.
    pub(super) confirmed: Counter,
}

/// Sums over all threads at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Totals {
    /// Written to sockets.
    pub(super) published: u64,
    /// Acked by the broker.
    pub(super) confirmed: u64,
    /// Received by consumers.
    pub(super) consumed: u64,
}

/// State shared by the threads of a run.
pub(super) struct Shared {
    /// Time zero of all stamps.
    pub(super) start: Instant,
    /// Producers publish while this is not set.
    pub(super) stop: AtomicBool,
    /// Consumers read while this is not set.
    pub(super) quit: AtomicBool,
    /// Latencies count while this is set.
    pub(super) measuring: AtomicBool,
    /// By producer.
    pub(super) producers: Vec<ProducerCounters>,
    /// By consumer: messages received.
    pub(super) consumers: Vec<Counter>,
    /// By rejecting consumer: messages rejected.
    pub(super) rejecters: Vec<Counter>,
    /// The first error of any thread.
    failure: Mutex<Option<anyhow::Error>>,
}

impl Shared {
    /// Creates the state with all counters at zero.
    pub(super) fn new(producers: usize, consumers: usize, rejecters: usize) -> Self {
        let counters = |count| std::iter::repeat_with(Counter::default).take(count).collect();
        Self {
            start: Instant::now(),
            stop: AtomicBool::new(false),
            quit: AtomicBool::new(false),
            measuring: AtomicBool::new(false),
            producers: std::iter::repeat_with(ProducerCounters::default).take(producers).collect(),
            consumers: counters(consumers),
            rejecters: counters(rejecters),
            failure: Mutex::new(None),
        }
    }

    /// Ends the run because of an error; the first one is kept.
    pub(super) fn fail(&self, error: anyhow::Error) {
        self.failure.lock().get_or_insert(error);
        self.end();
    }

    /// Ends every thread.
    pub(super) fn end(&self) {
        set(&self.stop);
        set(&self.quit);
    }

    /// Takes the first error of any thread.
    pub(super) fn failure(&self) -> Option<anyhow::Error> {
        self.failure.lock().take()
    }

    /// Returns the nanoseconds since the start.
    #[inline]
    pub(super) fn nanos(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Returns the counters' sums.
    pub(super) fn totals(&self) -> Totals {
        Totals {
            published: self.producers.iter().map(|p| p.published.get()).sum(),
            confirmed: self.producers.iter().map(|p| p.confirmed.get()).sum(),
            consumed: self.consumers.iter().map(Counter::get).sum(),
        }
    }
}

/// Returns whether a flag is set.
pub(super) fn is_set(flag: &AtomicBool) -> bool {
    flag.load(Ordering::Relaxed)
}

/// Sets a flag.
pub(super) fn set(flag: &AtomicBool) {
    flag.store(true, Ordering::Relaxed);
}
