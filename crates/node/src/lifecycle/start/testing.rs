//! Starts brokers for tests.

use std::path::Path;
use std::sync::Arc;

use posthouse_model::message::props::Properties;
use posthouse_storage::wal::WalOptions;

use crate::actions::messages::send::{Outgoing, Published, publish};
use crate::actions::{AdminError, operator};
use crate::broker::Broker;
use crate::lifecycle::start::{StorageMode, UndefinedQueues, start};
pub use crate::test_broker::options;

/// Memory enough for a test's messages.
pub const PLENTY_BYTES: usize = 1 << 30;

/// A broker with this memory budget, whose watermark is twice that. A fatal problem panics.
pub fn broker(storage_mode: StorageMode, memory_budget_bytes: usize) -> Arc<Broker> {
    start(options(storage_mode, memory_budget_bytes)).expect("the broker starts")
}

/// Stores data in `path`, with log files so small that they are soon full.
pub fn in_small_files(path: &Path) -> StorageMode {
    let wal = WalOptions { file_bytes: 1 << 20, ring_files: 4, ..WalOptions::default() };
    storage_in(path, wal)
}

/// Stores data in `path`.
pub fn storage_in(path: &Path, wal: WalOptions) -> StorageMode {
    let undefined_queues = UndefinedQueues::default();
    StorageMode::InDirectory {
        path: path.to_owned(),
        wal,
        reserve_bytes: 0,
        keys: None,
        undefined_queues,
        groups: None,
    }
}

/// Publishes messages without properties in the virtual host `/`.
pub fn send(
    broker: &Arc<Broker>,
    (exchange, routing_key): (&str, &str),
    bodies: &[&[u8]],
) -> Result<Published, AdminError> {
    let properties = &Properties::default();
    let messages = bodies.iter().map(|body| Outgoing::new(routing_key, properties, body));
    publish(operator(broker, "/")?, exchange, messages)
}
