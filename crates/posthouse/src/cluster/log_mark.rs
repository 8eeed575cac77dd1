//! Syncs the mark of the log's end, so that damage there shows even after a power cut.

use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_storage::wal::Wal;

use super::members::MembershipManager;

/// How far the mark on the disk may be behind.
const INTERVAL: Duration = Duration::from_millis(200);

/// How often the members are counted while no link changes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// Starts syncing, for as long as the cluster's threads run.
pub(super) fn start(broker: &Broker, members: &Arc<MembershipManager>, is_always_exact: bool) {
    if let Some(wal) = broker.wal() {
        match is_always_exact {
            true => wal.set_exact_mark(true),
            false => follow_members(members),
        }
        members.runtime.spawn(lasting::task("log-mark", keep_synced(Arc::downgrade(wal))));
    }
}

/// Keeps the mark exact while a node is offline. That node lacks what is confirmed meanwhile, and could be elected with
/// the vote of one that has lost it unawares.
fn follow_members(members: &Arc<MembershipManager>) {
    let (own, mut changes) = (members.clone(), members.peers.changes());
    members.runtime.spawn(lasting::task("log-mark", async move {
        while let Some(wal) = own.broker.upgrade().and_then(|broker| broker.wal().cloned()) {
            let (all, online) = own.count();
            wal.set_exact_mark(online < all);
            drop(wal);
            // The removal of a node changes no link.
            let _ = tokio::time::timeout(MEMBERS_INTERVAL, changes.changed()).await;
        }
    }));
}

/// An exact mark needs this too: it brings back one that a full disk has refused.
async fn keep_synced(wal: Weak<Wal>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(wal) = wal.upgrade().filter(|wal| wal.has_unsynced_mark()) {
            // An error means that the runtime has ended.
            let _ = tokio::task::spawn_blocking(move || wal.sync_mark()).await;
        }
    }
}
