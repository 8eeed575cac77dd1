//! Chooses between the behaviours of releases 0.3 and 0.4.

use std::sync::Arc;

use posthouse_model::compatibility::{Compatibility, CurrentCompatibility, PARAMETER};
use posthouse_storage::meta::MetaError;

use super::{Broker, Settings};

/// The choice of a broker without the parameter. ActiveMQ's programs must learn of the features that they lack here.
pub(super) fn initial(settings: &Settings) -> Arc<CurrentCompatibility> {
    let default = if settings.defaults.of_activemq { Compatibility::Strict } else { Compatibility::V0_4 };
    Arc::new(CurrentCompatibility::new(default))
}

impl Broker {
    /// Whose programs the broker expects.
    #[inline]
    pub fn compatibility(&self) -> Compatibility {
        self.services().compatibility.get()
    }

    /// Chooses release 0.3 for the whole cluster, unless an operator or another node has made a choice.
    pub fn keep_behaviour_of_0_3(&self) -> Result<(), MetaError> {
        if self.parameters().look(PARAMETER, |_| ()).is_some() {
            return Ok(());
        }
        self.parameters().put(self.store(), self.events(), PARAMETER, Compatibility::V0_3.name().into());
        tracing::warn!(
            "the data directory is from release 0.3 or earlier, and keeps that behaviour: for recurring messages and \
             ActiveMQ's destinations, run posthouse ctl set_global_parameter {PARAMETER} 0.4"
        );
        self.store().meta().flush()
    }
}
