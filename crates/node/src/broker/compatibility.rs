//! Chooses between the behaviours of releases.

use std::sync::Arc;

use posthouse_model::compatibility::{Compatibility, CurrentCompatibility, PARAMETER};
use posthouse_storage::meta::MetaError;

use super::{Broker, Settings};

/// The choice of a broker without the parameter. ActiveMQ's programs must learn of the features that they lack here.
pub(super) fn initial(settings: &Settings) -> Arc<CurrentCompatibility> {
    let default = if settings.defaults.of_activemq { Compatibility::Strict } else { Compatibility::V0_5 };
    Arc::new(CurrentCompatibility::new(default))
}

impl Broker {
    /// Whose programs the broker expects.
    #[inline]
    pub fn compatibility(&self) -> Compatibility {
        self.services().compatibility.get()
    }

    /// Whether STOMP and AMQP 1.0 also follow ActiveMQ where its defaults did not in release 0.4.
    #[inline]
    pub fn follows_activemq(&self) -> bool {
        self.settings().defaults.of_activemq && self.compatibility().includes_0_5()
    }

    /// Chooses an earlier release for the whole cluster, unless an operator or another node has made a choice.
    pub fn keep_behaviour_of(&self, release: Compatibility) -> Result<(), MetaError> {
        if self.parameters().look(PARAMETER, |_| ()).is_some() {
            return Ok(());
        }
        self.parameters().put(self.store(), self.events(), PARAMETER, release.name().into());
        let current = initial(self.settings()).get().name();
        tracing::warn!(
            "the data directory is from an earlier release, and keeps the behaviour {}: when you have checked your \
             programs, run posthouse ctl set_global_parameter {PARAMETER} '\"{current}\"'",
            release.name()
        );
        self.store().meta().flush()
    }
}
