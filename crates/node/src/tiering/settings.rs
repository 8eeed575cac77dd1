//! The settings of tiering. A policy is refused if it could have no effect. Arguments, stored policies, and those that
//! conflict only as they meet, are reported instead.

use std::time::Duration;

use posthouse_backup::target::Target;
use posthouse_model::errors::Resource;
use posthouse_model::field::FieldTable;
use posthouse_model::policy::{Policy, PolicySettings};
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::tiering::{ARGUMENTS, KEYS};

use crate::broker::Broker;
use crate::queue::handle::QueueHandle;

/// `[tiering]`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TieringSettings {
    /// The store.
    pub to: Option<Target>,
    /// How long an object stays after it was last needed.
    pub delete_after: Duration,
}

impl Default for TieringSettings {
    fn default() -> Self {
        Self { to: None, delete_after: Duration::from_secs(86_400) }
    }
}

impl TieringSettings {
    /// The period of something that must happen several times before an object is deleted.
    pub(super) fn period(&self, longest: Duration) -> Duration {
        (self.delete_after / 4).min(longest)
    }
}

/// Says why this node tiers nothing, if it does not.
pub(crate) fn absence(broker: &Broker) -> Option<&'static str> {
    let reason = if super::IS_BUILT { "tiering.to is not set" } else { "this build has no tiering" };
    broker.services().objects().is_none().then_some(reason)
}

impl Broker {
    /// Logs it if a new stream with these arguments asks for tiering in vain.
    pub(crate) fn warn_if_untiered(&self, arguments: &FieldTable, queue: Resource<'_>) {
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

/// Describes the first of these queues that does not get what its settings or its objects need.
pub(super) fn unmet(broker: &Broker, queues: &mut dyn Iterator<Item = &QueueHandle>) -> Option<String> {
    queues.filter(|queue| queue.has_stream_here && !queue.role.is_internal()).find_map(|queue| {
        let mut state = queue.lock();
        let has_objects = state.machine.stream()?.tiered_objects() > 0;
        let settings = state.machine.settings();
        let (is_tiered, compacts) = (settings.tiering.is_on(), settings.topic.cleanup.compacts());
        let (effect, reason) = match absence(broker) {
            Some(reason) if has_objects => ("cannot read its tiered messages", reason),
            Some(reason) if is_tiered => ("is not tiered", reason),
            None if compacts && has_objects => ("keeps its tombstones", "it has tiered messages"),
            None if compacts && is_tiered => ("is not tiered", "it is compacted"),
            _ => return None,
        };
        let (name, vhost) = (&queue.definition.name, &queue.definition.vhost);
        Some(format!("stream '{name}' in vhost '{vhost}' {effect}, because {reason}"))
    })
}
