//! The broker's behaviour towards correct clients, and its answers to their errors.
//!
//! Tests share one broker while any of them runs, so every name is made by [`unique`].

pub(crate) mod admin;
mod connections;
pub(crate) mod consumers;
mod exchanges;
mod failures;
pub(crate) mod publishers;
mod queue_features;
pub(crate) mod setup;
pub(crate) mod stream_queues;

use std::cell::RefCell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use posthouse_model::sync::Mutex;
use posthouse_testkit::Broker;

/// Returns the broker that tests share. It stops when the thread of the last test ends: a static one would outlive the
/// process.
pub(crate) fn broker() -> Arc<Broker> {
    thread_local! {
        static KEPT: RefCell<Option<Arc<Broker>>> = const { RefCell::new(None) };
    }
    static SHARED: Mutex<Weak<Broker>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    let broker = shared.upgrade().unwrap_or_else(|| {
        let broker = Arc::new(Broker::shared());
        *shared = Arc::downgrade(&broker);
        broker
    });
    KEPT.set(Some(broker.clone()));
    broker
}

/// Returns a unique name.
pub(crate) fn unique(base: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{base}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}
