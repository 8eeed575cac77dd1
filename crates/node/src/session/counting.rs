//! Counts a channel's publishes by their outcomes.

use posthouse_model::errors::BrokerError;

use crate::publish::publishing::{Outcome, Publishing};
use crate::session::channel_counts::PublishCounts;

impl PublishCounts {
    /// Publishes one message, and counts it by its outcome.
    ///
    /// # Errors
    /// Those of `publish`. Nothing is counted then.
    #[inline(always)] // As `Publishing::publish`.
    pub fn count(
        &mut self,
        publishing: &mut Publishing,
        publish: impl FnOnce(&mut Publishing) -> Result<Outcome, BrokerError>,
    ) -> Result<Outcome, BrokerError> {
        let dropped = publishing.dropped();
        let outcome = publish(publishing)?;
        self.publish += 1;
        self.dropped += publishing.dropped() - dropped;
        self.returned += u64::from(matches!(outcome, Outcome::Unroutable(_)));
        Ok(outcome)
    }
}
