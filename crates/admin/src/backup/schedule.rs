//! Scheduled backups. The target says when the last one was, so a restart neither skips nor repeats one, and nodes that
//! share a target need not agree on whose turn it is.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_backup::{Repository, Result};
use posthouse_node::broker::Broker;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::random::Random;
use tracing::debug;

use super::{Backups, Order, identity};

/// The pause after a failure, unless backups are more frequent.
const RETRY: Duration = Duration::from_secs(300);

/// The longest sleep, after which the clock is read again.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest time between two looks for another node's backup, which ends the failure of this node's.
const LOOK_PAUSE_MAX_MS: u64 = 60_000;

impl Backups {
    /// Runs until the broker stops.
    pub(super) fn follow_schedule(self: &Arc<Self>) {
        let (mut random, mut next_ms, mut has_looked) = (Random::seeded(), 0, false);
        let mut next_look_ms = 0;
        while let Some(broker) = self.broker.upgrade().filter(|broker| !broker.workers().are_stopping()) {
            if broker.external_pause().is_none() {
                if !std::mem::replace(&mut has_looked, true) {
                    self.look_at_target(&broker);
                }
                let is_due = |every: &Duration| now_ms() >= self.last_success_ms() + every.as_millis() as u64;
                let due = self.settings.every.filter(is_due);
                let failed_ms = self.failure.lock().as_ref().map(|failed| failed.began_at);
                // A backup that is due looks at the target itself.
                if let Some(failed_ms) = failed_ms.filter(|_| due.is_none() && broker.is_in_cluster())
                    && now_ms() >= next_look_ms
                {
                    self.look_at_target(&broker);
                    next_look_ms = now_ms() + now_ms().saturating_sub(failed_ms).min(LOOK_PAUSE_MAX_MS);
                }
                if let Some(every) = due.filter(|_| now_ms() >= next_ms) {
                    let failures = self.failures();
                    // The panic hook has reported a panic.
                    let _ = self.spawn(Order::default(), Some(every)).map(|(_, thread)| thread.join());
                    // At random, so that two nodes that have given way to each other do not meet again.
                    let pause = every
                        .min(if self.failures() > failures { RETRY } else { RETRY / 10 })
                        .as_millis() as u64;
                    next_ms = now_ms() + pause / 4 + random.next_number() % (pause / 2).max(1);
                }
            }
            drop(broker);
            std::thread::sleep(self.settings.every.map_or(PAUSE_MAX, |every| PAUSE_MAX.min(every / 10)));
        }
    }

    /// Learns of backups by other nodes, or from before the start. The next backup reports a target out of reach.
    fn look_at_target(&self, broker: &Broker) {
        let Some(to) = &self.settings.to else { return };
        let seen =
            Repository::open(to, &self.s3, None).and_then(|repository| self.note_newest(broker, &repository));
        _ = seen.inspect_err(|problem| debug!(%problem, "cannot list the backups"));
    }

    /// Notes the newest whole backup of this broker in a target.
    pub(super) fn note_newest(&self, broker: &Broker, repository: &Repository) -> Result<()> {
        let (own, ids) = (identity(broker), repository.ids()?);
        let mut all = ids.iter().rev().filter_map(|id| repository.manifest(id).ok());
        // One from the future would hold up all backups until then.
        let newest = all
            .find(|manifest| manifest.broker == own && manifest.is_whole() && manifest.began_ms <= now_ms());
        self.last_success_ms.fetch_max(newest.map_or(0, |newest| newest.began_ms), Ordering::Relaxed);
        self.failure.lock().take_if(|failed| failed.began_at < self.last_success_ms());
        Ok(())
    }
}
