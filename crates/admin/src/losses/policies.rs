//! What a change of policies loses. Clearing a policy can remove messages too, if a stricter one then applies.

use std::collections::HashMap;

use posthouse_model::policy::{Definition, Object, Policy, PolicyKind};
use posthouse_model::queue_settings::Overflow;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::policies::{Policies, effective_settings};
use serde_json::Value;

use super::{Loss, contents, named};
use crate::preview::copy_policies;
use crate::{AdminError, Result, find_vhost};

/// The keys that can remove what a queue already holds.
const LIMITS: [&str; 5] = ["max-length", "max-length-bytes", "max-age", "message-ttl", "expires"];

/// Returns the losses of [`crate::clear_policy`].
pub fn clear(broker: &Broker, vhost: &str, kind: PolicyKind, name: &str) -> Result<Vec<Loss>> {
    let host = find_vhost(broker.vhosts(), vhost)?;
    let mut after = copy_policies(&host)?;
    if !after.clear(kind, name) {
        return Err(AdminError::NoSuchParameter);
    }
    let mut losses = vec![Loss::new(1, "policies", named(kind.component(), name, vhost))];
    losses.extend(of_new_limits(broker, &host, &after)?);
    Ok(losses)
}

/// Returns the losses of [`crate::set_policy`].
pub fn set(broker: &Broker, vhost: &str, kind: PolicyKind, policy: Policy) -> Result<Vec<Loss>> {
    let host = find_vhost(broker.vhosts(), vhost)?;
    policy.check_supported()?;
    let mut after = copy_policies(&host)?;
    after.set(kind, policy)?;
    of_new_limits(broker, &host, &after)
}

/// Names the queues with messages that get a stricter limit. What a limit removes depends on the sizes and ages of
/// the messages and on dead-lettering, so it is not counted.
pub(crate) fn of_new_limits(broker: &Broker, vhost: &VirtualHost, after: &Policies) -> Result<Vec<Loss>> {
    let (before, mut limits) = (copy_policies(vhost)?, HashMap::new());
    for queue in vhost.queues_where(|queue| !queue.role.is_internal()) {
        let name = &queue.definition.name;
        let definition = |policies: &Policies| {
            policies
                .applied_now(Object::Queue(queue.kind()), name)
                .map(|it| it.definition)
                .unwrap_or_default()
        };
        let mut stricter = stricter_limits(&definition(&before), &definition(after));
        let applied = after.applied_now(Object::Queue(queue.kind()), name);
        // A queue that rejects publishes keeps the messages that it has.
        if effective_settings(&queue.lock().setup, applied.as_ref()).overflow != Overflow::DropHead {
            stricter.retain(|(key, _)| !key.starts_with("max-length"));
        }
        limits.extend((!stricter.is_empty()).then(|| (name.to_string(), stricter)));
    }
    let mut losses = Vec::new();
    for (name, contents) in contents::count(broker, vhost.name(), Some(limits.keys().cloned().collect()))? {
        for (key, value) in limits.get(&name).into_iter().flatten() {
            let allowed = value.as_u64().filter(|_| *key == "max-length").unwrap_or(0);
            if contents.led.is_none_or(|led| led.ready + led.delayed > allowed) {
                let what = format!("messages beyond {key} {value}");
                losses.push(Loss::uncounted(what, named("queue", &name, vhost.name())));
            }
        }
    }
    Ok(losses)
}

/// Returns the limits that are new or lower. An age is a text, and counts whenever it changes.
fn stricter_limits(before: &Definition, after: &Definition) -> Vec<(&'static str, Value)> {
    let is_lower =
        |new: &Value, old: &Value| new.as_u64().zip(old.as_u64()).map_or(new != old, |(new, old)| new < old);
    let limits = LIMITS.into_iter().filter_map(|key| Some((key, after.get(key)?.clone())));
    limits.filter(|(key, new)| before.get(*key).is_none_or(|old| is_lower(new, old))).collect()
}
