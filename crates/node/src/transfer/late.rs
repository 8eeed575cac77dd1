//! Moves that a database has not answered in time. One thread moves the messages of all queues, and must not wait for
//! a database that is down. So these messages stay claimed in their source, which settles them after the answer.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::update::update_in_log_order;
use posthouse_vhosts::replication::groups::Leadership;
use posthouse_vhosts::replication::ids::GroupId;

/// How long the mover waits for a database.
pub(super) const DATABASE_TIME: Duration = Duration::from_secs(1);

/// The late moves into all databases.
#[derive(Default)]
pub struct LateMoves(Mutex<Vec<LateMove>>);

/// The messages of one transfer.
pub(super) struct LateMove {
    /// The databases that were sent messages.
    pub(super) groups: Vec<GroupId>,
    /// Gets their answers.
    pub(super) session: Arc<SessionWaker>,
    pub(super) source: Arc<QueueHandle>,
    /// This node's leadership of the source. The next leader moves the messages again.
    pub(super) leadership: Option<Leadership>,
    pub(super) ranges: Vec<(Seq, Seq)>,
    /// The log's position after their entry into other queues.
    pub(super) until: Lsn,
}

impl LateMoves {
    pub(super) fn add(&self, late: LateMove) {
        self.0.lock().push(late);
    }

    /// Whether a database owes an answer.
    pub(super) fn awaits(&self, group: GroupId) -> bool {
        self.0.lock().iter().any(|late| late.groups.contains(&group))
    }

    /// Removes the messages that are answered from their sources.
    pub fn finish(&self, services: &Services) {
        let is_answered = |late: &mut LateMove| !late.session.has_open_batches();
        let answered: Vec<_> = self.0.lock().extract_if(.., is_answered).collect();
        for LateMove { source, leadership, ranges, until, .. } in answered {
            if services.wal().is_some_and(|wal| wal.durable() < until && wal.sync().is_err()) {
                return;
            }
            let present =
                || source.definition.group.and_then(|group| services.groups_with(group)?.leadership(group));
            // With the staging lock, because the leadership is read while the queue is locked.
            update_in_log_order(services, &source, |state, effects| {
                let Some(machine) = state.machine.queue().filter(|_| present() == leadership) else { return };
                let is_persistent =
                    |&(first, last): &(Seq, Seq)| machine.settle_moving(first, last).persistent;
                if ranges.iter().map(is_persistent).fold(false, |any, one| any | one)
                    && source.definition.durable
                {
                    effects.removed(&source, ranges);
                }
            });
        }
    }
}
