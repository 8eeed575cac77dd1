//! Tells the other nodes of a cluster about failed logins, so that a load balancer gives a guesser no more attempts.

use std::sync::Arc;
use std::time::Duration;

use posthouse_vhosts::clock::monotonic_us;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::{Origin, note_attempt};
use crate::broker::Broker;
use crate::cluster::requests::relay::Command;

/// Reports that are under way. Anybody can cause one, so more are dropped: in such a flood each node delays by itself.
static REPORTING: Semaphore = Semaphore::const_new(8);

/// How long a silent node delays the answer to a login.
const REPORT_TIME: Duration = Duration::from_millis(200);

/// A failed login, or the success that ends a row of them.
#[derive(Serialize, Deserialize)]
pub(crate) struct LoginReport {
    pub(super) origin: Origin,
    pub(super) succeeded: bool,
}

impl Command for LoginReport {
    const NAME: &str = "report_login";
    const IS_BULKY: bool = false;
    type Output = ();
}

impl LoginReport {
    /// Sends the report, unless it is an ordinary success. Call it before this node counts the login.
    pub(super) async fn send(self, broker: &Broker) {
        let has_failed =
            || broker.logins().0.lock().sources.get(&self.origin).is_some_and(|it| it.in_a_row > 0);
        if self.succeeded && !has_failed() {
            return;
        }
        let Ok(_turn) = REPORTING.try_acquire() else { return };
        let counted = broker.call_others_within(&self, REPORT_TIME);
        // A successful login is never delayed.
        if !self.succeeded {
            counted.await;
        }
    }

    /// Counts another node's login for the delays, but not in this node's statistics.
    pub(crate) fn run(self, broker: &Broker) {
        note_attempt(&mut broker.logins().0.lock().sources, self.origin, self.succeeded, monotonic_us());
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, report: LoginReport| {
        report.run(broker);
        Ok(())
    });
}
