//! Durability across clean restarts, crashes and full memory, and the errors for unusable data.

use posthouse_testkit::{Method, Peer};

mod backlog;
mod deletions;
mod fan_out;
mod features;
pub(crate) mod full_disk;
mod ledger;
pub(crate) mod lifecycle;
mod quotas;
pub(crate) mod transactions;
mod users;

/// Waits until all changes before it are on disk.
fn sync(peer: &mut Peer) {
    peer.open_channel(2);
    peer.call(2, &Method::TxSelect {});
    let committed = peer.call(2, &Method::TxCommit {});
    assert!(matches!(committed.get(), Method::TxCommitOk {}));
}
