//! The broker that the tests of the crates above serve.

use std::sync::Arc;

use posthouse_auth::authorities::AuthSettings;
use posthouse_auth::password::HashCost;

use crate::broker::{Broker, Settings};
use crate::lifecycle::start::{StartOptions, StorageMode, start};

/// A broker in memory with the user `guest`, whose password takes no time to verify.
pub fn broker() -> Arc<Broker> {
    let settings = Settings {
        max_message_bytes: 1 << 20,
        max_header_bytes: 128 << 10,
        memory_budget_bytes: 1 << 30,
        memory_watermark_bytes: 1 << 30,
        disk_free_limit_bytes: 0,
        max_consumers_per_channel: 100,
        max_connections: 100,
        node_name: "rabbit@test".into(),
        defaults: Default::default(),
    };
    let hash_cost = HashCost { memory_kib: 8, passes: 1 };
    start(StartOptions {
        settings,
        auth: AuthSettings { hash_cost, ..AuthSettings::default() },
        default_user: ("guest".into(), "guest".into()),
        definitions: None,
        event_vhost: None,
        nodes: None,
        storage_mode: StorageMode::InMemory,
        on_fatal: |problem| panic!("{problem}"),
    })
    .expect("a broker in memory starts")
}
