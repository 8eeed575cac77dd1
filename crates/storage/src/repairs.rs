//! Logs and counts the files that are repaired from their spare copies. Most of that happens before a broker exists.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

static COUNT: AtomicU64 = AtomicU64::new(0);

/// Reports a repair.
pub fn report(damage: &dyn Display) {
    COUNT.fetch_add(1, Ordering::Relaxed);
    tracing::error!(%damage, "damage repaired from the spare copy");
}

/// The repairs of this process so far.
pub fn count() -> u64 {
    COUNT.load(Ordering::Relaxed)
}
