//! Prepares a planned transfer of a group's leadership.
//!
//! Nodes repeat their publishes and settlements to the next leader, which recognises them. But a message that was moved
//! to another queue is moved again unless its removal is committed. So no further move begins, and the leader commits
//! the others first. Deliveries stop too, because their counts may rest on requeues that are never committed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use posthouse_vhosts::replication::gates::Moves;
use posthouse_vhosts::replication::ids::GroupId;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::broker::Broker;
use crate::transfer;

/// How often a transfer and the moves check for each other's end.
pub const PAUSE: Duration = Duration::from_millis(2);

impl Broker {
    /// Keeps moves out of a group from beginning in this leadership, or allows them again.
    pub(super) fn stop_moves(&self, group: u16, are_stopped: bool) {
        if let Some(groups) = self.services().groups() {
            groups.with_moves(group, |moves| {
                moves.are_stopped = are_stopped;
                moves.are_committed.store(false, Ordering::SeqCst);
            });
        }
    }

    /// See [`posthouse_cluster::Apply::prepare_transfer`].
    pub(super) fn prepare_transfer(
        self: Arc<Self>,
        group: u16,
        patience: Duration,
    ) -> BoxFuture<'static, ()> {
        self.stop_moves(group, true);
        let deadline = Instant::now() + patience;
        let commit = move || {
            self.commit_all(group, deadline)?;
            let note = |moves: &mut Moves| moves.are_committed.store(moves.are_stopped, Ordering::SeqCst);
            self.services().groups()?.with_moves(group, note)
        };
        // A sync of a slow disk outlasts the deadline.
        Box::pin(async move { _ = timeout(patience, spawn_blocking(commit)).await })
    }

    /// Commits a group's open moves and proposals, and calls `seal` before another move begins. Returns none if the
    /// time or the leadership ends first.
    pub fn between_moves<T>(
        &self,
        group: u16,
        deadline: Instant,
        seal: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let groups = self.services().groups()?;
        groups.with_moves(group, |moves| moves.await_seal = true);
        let sealed = self.commit_all(group, deadline).and_then(|()| seal());
        groups.with_moves(group, |moves| moves.await_seal = false);
        sealed
    }

    /// Commits a group's open moves and proposals. Returns none if the time or the leadership ends first.
    fn commit_all(&self, number: u16, deadline: Instant) -> Option<()> {
        let (services, group) = (self.services(), GroupId::new(number)?);
        let (groups, is_late) = (services.groups()?, || Instant::now() >= deadline);
        let await_moves = || {
            while groups.with_moves(number, |moves| Arc::strong_count(&moves.until))? > 1 {
                (!is_late()).then(|| std::thread::sleep(PAUSE))?;
            }
            groups.with_moves(number, |moves| moves.until.load(Ordering::SeqCst))
        };
        if let until @ 1.. = await_moves()? {
            // The threads that would settle them may be waiting with their next moves.
            services.wal().filter(|wal| wal.durable() < until).map(|wal| wal.sync()).transpose().ok()?;
            groups.wait_until_applied(until, is_late);
            if is_late() {
                return None;
            }
            self.queues_of(number).for_each(|queue| transfer::finish(services, &queue, until));
            await_moves()?;
        }
        let (leadership, (begun, _)) = groups.leadership(group).zip(groups.progress(group))?;
        groups.wait_for_entry((group, leadership), begun, is_late).then_some(())
    }
}
