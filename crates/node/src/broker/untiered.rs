//! Reports arguments and policies that ask for tiering where it can have no effect.

use posthouse_model::errors::Resource;
use posthouse_model::field::FieldTable;
use posthouse_model::policy::{Policy, PolicySettings};
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::tiering::{ARGUMENTS, KEYS};

use crate::broker::Broker;

/// Says why this node tiers nothing, if it does not.
pub fn absence(broker: &Broker) -> Option<&'static str> {
    let reason = if posthouse_vhosts::queue::tier::store::IS_BUILT {
        "tiering.to is not set"
    } else {
        "this build has no tiering"
    };
    broker.services().objects().is_none().then_some(reason)
}

impl Broker {
    /// Logs it if a new stream with these arguments asks for tiering in vain.
    pub fn warn_if_untiered(&self, arguments: &FieldTable, queue: Resource<'_>) {
        if ARGUMENTS.iter().all(|name| arguments.get(name).is_none()) {
            return;
        }
        let settings = QueueSettings::of(arguments, &PolicySettings::default());
        let reason = absence(self).or(settings.topic.cleanup.compacts().then_some("it is compacted"));
        if let Some(reason) = reason.filter(|_| settings.tiering.is_on()) {
            tracing::warn!("{queue} is not tiered, because {reason}");
        }
    }

    /// Says why a policy that asks for tiering could not have it.
    pub fn tiering_conflict(&self, policy: &Policy) -> Option<String> {
        let key = KEYS.into_iter().find(|key| policy.definition.contains_key(*key))?;
        let cleanup = policy.definition.get("stream-cleanup-policy").and_then(|value| value.as_str());
        let compacts = cleanup.is_some_and(|cleanup| cleanup.contains("compact"));
        let reason = absence(self).or(compacts.then_some("compacted streams are not tiered"))?;
        Some(format!("{key} cannot be used, because {reason}"))
    }
}
