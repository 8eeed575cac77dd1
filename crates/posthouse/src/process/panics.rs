//! Ends the process when a [lasting] thread or task panics.

use std::sync::atomic::{AtomicBool, Ordering};

use posthouse_model::lasting;

/// Names the thread or task that a test wants to see panic; it has no use in production.
const DOOMED: &str = "POSTHOUSE_PANIC_IN";
/// How Tokio ends a wait whose runtime shuts down, such as an operator's call to another node during an orderly stop.
const TIMER_ENDED: &str = "A Tokio 1.x context was found, but it is being shutdown.";

static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// Installs the hook. It aborts before the stack unwinds, so that no lock is released over a half-made change, which a
/// checkpoint could store. Call it before the metadata store is opened: that store's hook must see redb's panics first.
pub(crate) fn make_fatal() {
    if let Ok(name) = std::env::var(DOOMED) {
        lasting::doom(name);
    }
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let is_exiting = IS_EXITING.load(Ordering::SeqCst);
        if is_exiting && panic.payload_as_str() == Some(TIMER_ENDED) {
            return;
        }
        print(panic);
        if let Some(name) = lasting::current().filter(|_| !is_exiting) {
            tracing::error!(
                problem = panic.payload_as_str(),
                "the background thread or task '{name}' panicked; stopping immediately"
            );
            std::process::abort();
        }
    }));
}

/// Keeps later panics from changing the exit code. Tokio's timers panic once their runtime shuts down.
pub(crate) fn begin_exit() {
    IS_EXITING.store(true, Ordering::SeqCst);
}
