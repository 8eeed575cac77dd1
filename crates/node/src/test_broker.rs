//! The broker that tests serve, here and in the crates above.

use std::sync::Arc;

use posthouse_auth::authorities::AuthSettings;
use posthouse_auth::password::HashCost;

use crate::broker::{Broker, Settings};
use crate::lifecycle::start::{StartOptions, StorageMode, start};

/// A broker in memory with the user `guest`, whose password takes no time to verify.
pub fn broker() -> Arc<Broker> {
    let mut options = options(StorageMode::InMemory, 1 << 30);
    options.settings.memory_watermark_bytes = 1 << 30;
    (options.settings.max_consumers_per_channel, options.settings.max_connections) = (100, 100);
    start(options).expect("a broker in memory starts")
}

/// Options with this memory budget, and a watermark of twice that. A fatal problem panics.
pub fn options(storage_mode: StorageMode, memory_budget_bytes: usize) -> StartOptions {
    let settings = Settings {
        max_message_bytes: 1 << 20,
        max_header_bytes: 128 << 10,
        memory_budget_bytes,
        stream_cache_bytes: 128 << 20,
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
        databases: Vec::new(),
        nodes: None,
        storage_mode,
        on_fatal: |problem| panic!("{problem}"),
    }
}
