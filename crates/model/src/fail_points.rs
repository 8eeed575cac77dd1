//! Named places between durable steps, at which tests pause or end a broker.
//!
//! They cost nothing without the Cargo feature `fail-points`. The binary decides what happens at them.

use std::sync::OnceLock;

/// Whether this build has fail points.
pub const IS_BUILT: bool = cfg!(feature = "fail-points");

static HANDLER: OnceLock<fn(&str) -> bool> = OnceLock::new();

/// Passes a fail point, named `area.step`. If a test has armed it, this blocks the thread or ends the process.
#[inline]
pub fn reach(name: &str) {
    skips(name);
}

/// Returns whether a test wants a necessary step left out, to prove that it would notice.
#[inline]
pub fn skips(name: &str) -> bool {
    IS_BUILT && HANDLER.get().is_some_and(|handle| handle(name))
}

/// Sets the function that acts at each point, and returns whether to skip its step. Only the first call has an effect.
pub fn set_handler(handler: fn(&str) -> bool) {
    let _ = HANDLER.set(handler);
}
