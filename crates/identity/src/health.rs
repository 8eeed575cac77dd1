//! Logs when a server stops answering, and when it is back.

use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{info, warn};

/// Whether a server has answered the last request.
#[derive(Debug)]
pub(crate) struct Health {
    backend: &'static str,
    is_down: AtomicBool,
}

impl Health {
    pub(crate) fn new(backend: &'static str) -> Self {
        Self { backend, is_down: false.into() }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// Notes the outcome of a request.
    pub(crate) fn note<T>(&self, outcome: &Result<T, String>) {
        match (self.is_down.swap(outcome.is_err(), Ordering::Relaxed), outcome) {
            (false, Err(problem)) => {
                warn!(backend = self.backend, problem, "identity provider is unavailable")
            }
            (true, Ok(_)) => info!(backend = self.backend, "identity provider is available again"),
            _ => {}
        }
    }
}
