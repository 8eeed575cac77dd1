//! Whether the backups of a node succeed, and on time.

use std::num::NonZeroUsize;

use posthouse_vhosts::clock::{now_ms, uptime_ms};
use serde::Serialize;

use super::Backups;

/// The settings of a node's backups, and how they fare.
#[derive(Clone, Debug, Serialize)]
pub struct BackupHealth {
    /// The target of the settings.
    pub to: Option<String>,
    /// The time between scheduled backups.
    pub every_seconds: Option<u64>,
    /// How many whole backups stay; none for all.
    pub keep: Option<NonZeroUsize>,
    /// See [`Backups::last_success_ms`].
    pub last_success_at: Option<u64>,
    /// Why the last backup that counts for it has failed. A cancellation is no failure.
    pub failure: Option<String>,
    /// Whether the schedule has had no success for two intervals, which also shows a backup that hangs.
    pub is_overdue: bool,
    /// Why the node makes no backups at present.
    pub pause: Option<&'static str>,
}

impl Backups {
    /// Returns the present state. It does not contact the target.
    pub fn health(&self) -> BackupHealth {
        let last_success_at = Some(self.last_success_ms()).filter(|at| *at > 0);
        let age_ms = last_success_at.map_or_else(uptime_ms, |at| now_ms().saturating_sub(at));
        let failure = self.failure.lock().as_ref().map(|failed| failed.problem.clone());
        BackupHealth {
            to: self.settings.to.as_ref().map(ToString::to_string),
            every_seconds: self.every().map(|every| every.as_secs()),
            keep: self.settings.keep,
            last_success_at,
            failure,
            is_overdue: self.every().is_some_and(|every| u128::from(age_ms) > 2 * every.as_millis()),
            pause: self.broker.upgrade().and_then(|broker| broker.external_pause()),
        }
    }
}
