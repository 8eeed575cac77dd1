//! Counts a channel's publishes by their outcomes.

use posthouse_model::errors::BrokerError;
use posthouse_vhosts::connection::channel_counts::PublishCounts;

use crate::publish::publishing::{Outcome, Publishing};

impl Publishing {
    /// Publishes one message, and counts it by its outcome.
    ///
    /// # Errors
    /// Those of `publish`. Nothing is counted then.
    #[inline(always)] // As `Publishing::publish`.
    pub fn counted(
        &mut self,
        counts: &mut PublishCounts,
        publish: impl FnOnce(&mut Publishing) -> Result<Outcome, BrokerError>,
    ) -> Result<Outcome, BrokerError> {
        let dropped = self.dropped();
        let outcome = publish(self)?;
        counts.publish += 1;
        counts.dropped += self.dropped() - dropped;
        counts.returned += u64::from(matches!(outcome, Outcome::Unroutable(_)));
        Ok(outcome)
    }
}
