//! Syncs the mark of the log's end apart from confirms, so that damage there shows even after a power cut.

use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_storage::wal::Wal;
use tokio::runtime::Runtime;

/// How far the mark on the disk may be behind.
const INTERVAL: Duration = Duration::from_millis(200);

/// Starts syncing, for as long as the runtime runs.
pub(super) fn start(broker: &Broker, runtime: &Runtime) {
    if let Some(wal) = broker.wal() {
        runtime.spawn(lasting::task("log-mark", keep_synced(Arc::downgrade(wal))));
    }
}

async fn keep_synced(wal: Weak<Wal>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(wal) = wal.upgrade().filter(|wal| wal.has_unsynced_mark()) {
            // An error means that the runtime has ended.
            let _ = tokio::task::spawn_blocking(move || wal.sync_mark()).await;
        }
    }
}
