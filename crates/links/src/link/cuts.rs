//! The cuts of a link from a source that counts them as failed deliveries.
//!
//! The link cannot see which messages a cut has hit, so only the number of all cuts is a sure bound. A migration stores
//! that for its last step. It also halts when the next cut is likely to cost a message.

use std::sync::Arc;

use posthouse_link_plans::progress;
use posthouse_vhosts::vhost::link_parameters::{HALTED, MIGRATION, MIGRATION_NOTES};
use tokio::task::spawn_blocking;

use super::Setup;
use crate::connection::Failure;

pub(super) struct Cuts {
    /// Those since the link or the migration began.
    all: u64,
    /// Those that have probably hit the next message: as many as the last delivery has had, and all since.
    likely: u64,
}

impl Cuts {
    /// Continues with the stored ones. Otherwise each restart would put a whole window at stake again.
    pub(super) fn resume(setup: &Setup) -> Self {
        let all = progress::stored_cuts(&setup.broker, &setup.id);
        setup.row.lock().failed_deliveries = all;
        Self { all, likely: 0 }
    }

    pub(super) fn are_known(&self) -> bool {
        self.all > 0
    }

    /// Notes a delivery, with the failures that the source has counted for it.
    pub(super) fn note_delivery(&mut self, failed: u64) {
        self.likely = failed.min(self.all);
    }

    pub(super) fn note_cut(&mut self) {
        (self.all, self.likely) = (self.all + 1, self.likely + 1);
    }

    /// Notes that the source is open, with so many ready messages. Returns why none may be taken, if so.
    pub(super) fn note_opened(&mut self, setup: &Setup, ready: u64) -> Option<String> {
        if ready == 0 {
            self.likely = 0;
        }
        // The queue here was imported with the source's limit.
        let limit = setup.queue.as_ref().filter(|_| setup.id.component == MIGRATION)?.delivery_limit()?;
        (self.likely >= limit.max(1) && !is_lifted(setup)).then(|| {
            format!(
                "{HALTED}, because one more cut may exceed the delivery limit of {limit}: lift that at RabbitMQ and \
                 run migrate status, or mend the network. Then use posthouse ctl restart_federation_link {}",
                setup.id.digest()
            )
        })
    }
}

/// Whether the last step of the migration has seen the source without a limit.
fn is_lifted(Setup { broker, id, .. }: &Setup) -> bool {
    let noted = broker
        .parameters()
        .look(MIGRATION_NOTES, |notes| notes["queues"][&*id.vhost][&*id.object]["lifted_at"].is_u64());
    noted == Some(true)
}

/// Stores the cuts of a migration's link. While its source `is_open` that is one more, which stands if it is killed.
pub(super) async fn store(setup: &Arc<Setup>, is_open: bool) -> Result<(), Failure> {
    let (cuts, setup) = (setup.row.lock().failed_deliveries + u64::from(is_open), setup.clone());
    if setup.id.component != MIGRATION || !is_open && cuts == progress::stored_cuts(&setup.broker, &setup.id)
    {
        return Ok(());
    }
    let stored = spawn_blocking(move || progress::store_cuts(&setup.broker, &setup.id, cuts)).await;
    stored.map_err(Failure::of)?.map_err(Failure::of)
}
