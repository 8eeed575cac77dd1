//! Gives a leader's entries to openraft, so that the log gets them in order and without a gap.
//!
//! openraft refuses an entry while the leader's lease has lapsed, and accepts the next one if a majority has answered
//! meanwhile. But each entry builds on those before it: it has the next message numbers, and its mark tells a lane that
//! all earlier batches were taken. So an entry is written only once its predecessor is in the log, and only in the term
//! of its leadership. It does not wait for a sync or a commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::Raft;
use openraft::errors::Fatal;
use openraft::impls::ProgressResponder;
use openraft::type_config::alias::CommittedLeaderIdOf;
use posthouse_storage::wal::Content;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::coop::unconstrained;

use super::machine::Machine;
use super::progress::Progress;
use crate::group::{Change, Types};
use crate::tasks::spawn;

/// Which entries a replica gives to openraft.
#[derive(Clone, Copy, Default)]
pub(super) enum Admission {
    /// Those of any term, because no role was reported. A standalone node stays so.
    #[default]
    Any,
    /// Those of the leadership in this term.
    InTerm(u32),
    /// None until the next leadership, because one was refused.
    Closed,
}

/// The task that writes the entries of one replica.
pub(super) struct Proposer {
    pub(super) raft: Raft<Types, Machine>,
    pub(super) progress: Arc<Progress>,
    /// Notified when the group refuses an entry, or another leader replaces it.
    pub(super) refused: Arc<Notify>,
}

impl Proposer {
    /// Runs as long as the replica does.
    pub(super) async fn run(self, mut proposals: UnboundedReceiver<Vec<Bytes>>) {
        while let Some(entries) = proposals.recv().await {
            for changes in entries {
                if self.write(changes).await.is_err() {
                    return;
                }
            }
            // Only now may the next leadership begin.
            self.progress.queued.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Returns when the entry is in the log, or never will be.
    async fn write(&self, changes: Bytes) -> Result<(), Fatal<Types>> {
        let admission = *self.progress.admission.lock();
        let request = || self.raft.write(Change(Content::summed(changes)));
        let request = match admission {
            Admission::Any => request(),
            Admission::InTerm(term) => request().with_leader(CommittedLeaderIdOf::<Types>::new(term.into())),
            Admission::Closed => return Ok(()),
        };
        let (responder, mut outcome) = ProgressResponder::complete_only();
        request.responder(responder).await?;
        // openraft refuses at once, and answers this after all that it was given before.
        self.raft.with_raft_state(|_| ()).await?;
        // Without `unconstrained`, tokio's cooperative budget could hide a refusal.
        match unconstrained(&mut outcome).now_or_never() {
            Some(Ok(Ok(_))) => {}
            Some(_) => {
                *self.progress.admission.lock() = Admission::Closed;
                self.refused.notify_one();
            }
            None => {
                let refused = Arc::clone(&self.refused);
                spawn(async move {
                    if let Ok(Err(_)) = outcome.await {
                        refused.notify_one();
                    }
                });
            }
        }
        Ok(())
    }
}
