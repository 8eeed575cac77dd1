//! Moves that are in the log but not on disk yet. Their source settles them afterwards.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_model::ids::Lsn;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;

use crate::transfer;

/// Log bytes of moves that may wait for the disk; no more are begun above that.
const WAITING_BYTES: u64 = 4 << 20;

/// The moves of one thread, in the order of the log.
#[derive(Default)]
pub(super) struct Unfinished(VecDeque<(Lsn, Arc<QueueHandle>)>);

impl Unfinished {
    /// Adds moves from a queue, which it settles once the log is on disk up to this position; 0 when it has done so
    /// already.
    pub(super) fn add(&mut self, until: Lsn, queue: &Arc<QueueHandle>) {
        if until > 0 {
            self.0.push_back((until, queue.clone()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Settles moves that are on disk, and syncs the log if it must or too much waits for it. Returns false if the log
    /// has failed.
    pub(super) fn finish(&mut self, services: &Services, must_sync: bool) -> bool {
        let (Some(wal), Some((last, _))) = (services.wal(), self.0.back()) else { return true };
        let waiting = last.saturating_sub(wal.durable());
        if (must_sync || waiting > WAITING_BYTES) && wal.sync().is_err() {
            return false;
        }
        let durable = services.completed();
        while let Some((_, queue)) = self.0.pop_front_if(|(until, _)| *until <= durable) {
            transfer::finish(services, &queue, durable);
        }
        true
    }
}
