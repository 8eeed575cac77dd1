//! How fast consumers drain a queue.

use posthouse_model::support::rare::Unchanged;

/// Decides whether consumers drain a queue fast enough for its publishers to wait for them.
#[derive(Clone, Debug)]
pub struct Drain {
    window_start_ms: u64,
    delivered_before: u64,
    /// Messages that the queue's leader has removed, while that is another node.
    followed: u64,
    /// The result of the last window.
    pub(crate) fast: bool,
}

impl Default for Drain {
    fn default() -> Self {
        Self::UNCHANGED.clone()
    }
}

impl Unchanged for Drain {
    const UNCHANGED: &'static Self =
        &Self { window_start_ms: 0, delivered_before: 0, followed: 0, fast: true };
}

impl Drain {
    /// Counts messages that the leader has removed: they were delivered there, so this node's counters miss them.
    #[inline]
    pub fn follow(&mut self, removed: u64) {
        self.followed += removed;
    }

    /// Measures deliveries in windows of 100 ms. Fast means that all ready messages would be delivered within a second,
    /// or `FAST_PER_SECOND` of them.
    pub fn is_fast(&mut self, now_ms: u64, delivered: u64, ready: u64) -> bool {
        const WINDOW_MS: u64 = 100;
        const WINDOWS: u64 = 10;
        const FAST_PER_SECOND: u64 = 50_000;
        // A clock that was set back ends the window too: otherwise its result would stand until the clock has caught
        // up.
        let delivered = delivered + self.followed;
        if now_ms.abs_diff(self.window_start_ms) >= WINDOW_MS {
            self.fast =
                (delivered - self.delivered_before).saturating_mul(WINDOWS) >= ready.min(FAST_PER_SECOND);
            self.delivered_before = delivered;
            self.window_start_ms = now_ms;
        }
        self.fast
    }
}
