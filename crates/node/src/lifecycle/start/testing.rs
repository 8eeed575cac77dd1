//! Starts brokers for tests.

use std::path::Path;
use std::sync::Arc;

use posthouse_auth::authorities::AuthSettings;
use posthouse_auth::password::HashCost;
use posthouse_storage::wal::WalOptions;

use crate::broker::{Broker, Settings};
use crate::lifecycle::start::{StartOptions, StorageMode, UndefinedQueues, start};

/// Memory enough for a test's messages.
pub(crate) const PLENTY_BYTES: usize = 1 << 30;

/// A broker with this memory budget, whose watermark is twice that. A fatal problem panics.
pub(crate) fn broker(storage_mode: StorageMode, memory_budget_bytes: usize) -> Arc<Broker> {
    start(options(storage_mode, memory_budget_bytes)).unwrap()
}

/// The options that [`broker`] starts with.
pub(crate) fn options(storage_mode: StorageMode, memory_budget_bytes: usize) -> StartOptions {
    let settings = Settings {
        max_message_bytes: 1 << 20,
        max_header_bytes: 128 << 10,
        memory_budget_bytes,
        memory_watermark_bytes: 2 * memory_budget_bytes,
        disk_free_limit_bytes: 0,
        max_consumers_per_channel: 10,
        max_connections: 10,
        node_name: "rabbit@test".into(),
        defaults: Default::default(),
    };
    let hash_cost = HashCost { memory_kib: 8, passes: 1 };
    let auth = AuthSettings { hash_cost, ..AuthSettings::default() };
    let default_user = ("guest".to_owned(), "guest".to_owned());
    StartOptions {
        settings,
        auth,
        default_user,
        definitions: None,
        event_vhost: None,
        nodes: None,
        storage_mode,
        on_fatal: |problem| panic!("{problem}"),
    }
}

/// Stores data in `path`, with log files so small that they are soon full.
pub(crate) fn in_small_files(path: &Path) -> StorageMode {
    let wal = WalOptions { file_bytes: 1 << 20, ring_files: 4, ..WalOptions::default() };
    storage_in(path, wal)
}

/// Stores data in `path`.
pub(crate) fn storage_in(path: &Path, wal: WalOptions) -> StorageMode {
    let undefined_queues = UndefinedQueues::default();
    StorageMode::InDirectory { path: path.to_owned(), wal, undefined_queues, groups: None }
}
