//! Progress shared between the components of a replica.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::type_config::alias::SnapshotMetaOf;
use posthouse_model::sync::Mutex;
use tokio::sync::{Mutex as Turn, MutexGuard, watch};

use super::proposing::Admission;
use crate::group::Types;

/// How far a replica is behind its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lag {
    /// Whether it needs a snapshot, or is far behind in the log.
    pub is_catching_up: bool,
    /// About how many bytes it has yet to get or apply; `None` while no leader says so.
    pub bytes: Option<u64>,
    /// The bytes of disk space that are missing for its snapshot, or 0.
    pub missing_space: u64,
}

/// The last entry that a replica's queues have, and the group's members as of that entry.
pub(super) type Position = SnapshotMetaOf<Types>;

#[derive(Default)]
pub(super) struct Progress {
    /// Whether the replica is retired. Held while the state or the role changes.
    is_retired: Turn<bool>,
    /// Entries that were applied, counted from index 0.
    pub(super) applied: AtomicU64,
    /// Proposals that are neither in the log nor refused yet.
    pub(super) queued: AtomicU64,
    pub(super) admission: Mutex<Admission>,
    /// The replica is running and can serve snapshots.
    pub(super) has_started: AtomicBool,
    /// As it was last measured.
    pub(super) lag: Mutex<Lag>,
    /// The last committed entry at the two latest of those times, the earlier one first.
    pub(super) committed: Mutex<[Option<u64>; 2]>,
    /// Number of snapshots being installed: one or none.
    installing: watch::Sender<usize>,
    /// The last entry of each snapshot being sent, by a unique number.
    copies: Mutex<BTreeMap<u64, u64>>,
    next_copy: AtomicU64,
    /// Orders the replica to [continue alone](super::recovery) after this term; 0 until then.
    pub(super) recover_after: watch::Sender<u32>,
    /// Set when the state machine ends.
    pub(super) ended_at: watch::Sender<Option<Position>>,
}

impl Progress {
    /// Waits for the right to change the state or the role.
    ///
    /// # Errors
    /// The replica is retired.
    pub(super) async fn take_turn(&self) -> io::Result<MutexGuard<'_, bool>> {
        let is_retired = self.is_retired.lock().await;
        if *is_retired { Err(io::Error::other("the replica was removed")) } else { Ok(is_retired) }
    }

    /// Waits for the change in progress, and refuses later ones: openraft's tasks outlive its shutdown.
    pub(super) async fn retire(&self) {
        *self.is_retired.lock().await = true;
    }

    /// Waits until the state machine has ended, and returns how far it has come.
    pub(super) async fn final_position(&self) -> Position {
        let mut ended_at = self.ended_at.subscribe();
        // Cannot fail: `self` owns the sender.
        ended_at
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|position| position.clone())
            .unwrap_or_default()
    }

    /// Waits for the order to continue alone, and returns its term.
    pub(super) async fn recovery_term(&self) -> u32 {
        // Cannot fail: `self` owns the sender.
        self.recover_after.subscribe().wait_for(|term| *term > 0).await.map_or(0, |term| *term)
    }

    /// Marks a snapshot as being installed until the result is dropped.
    pub(super) fn install(self: &Arc<Self>) -> impl Send + use<> {
        self.installing.send_modify(|installing| *installing += 1);
        let progress = Arc::clone(self);
        Guard::new(move || progress.installing.send_modify(|installing| *installing -= 1))
    }

    /// Waits until a snapshot is being installed: meanwhile the replica answers nothing else.
    pub(super) async fn installs(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.installing.subscribe().wait_for(|installing| *installing > 0).await;
    }

    /// Retains the entries after `last`, which a snapshot's receiver needs, until the result is dropped.
    pub(super) fn keep_after(self: &Arc<Self>, last: u64) -> impl Send + use<> {
        let number = self.next_copy.fetch_add(1, Ordering::Relaxed);
        self.copies.lock().insert(number, last);
        let progress = Arc::clone(self);
        Guard::new(move || _ = progress.copies.lock().remove(&number))
    }

    /// The last entry of the oldest snapshot that is being sent.
    pub(super) fn oldest_copy(&self) -> Option<u64> {
        self.copies.lock().values().min().copied()
    }
}

/// Runs a function when dropped.
struct Guard<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Guard<F> {
    fn new(end: F) -> Self {
        Self(Some(end))
    }
}

impl<F: FnOnce()> Drop for Guard<F> {
    fn drop(&mut self) {
        if let Some(end) = self.0.take() {
            end();
        }
    }
}
