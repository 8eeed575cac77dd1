//! Dry runs: the queues that a message would be routed to, and the objects that a policy would match.

use posthouse_model::errors::BrokerError;
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::policy::{InvalidPolicy, Object, Policy, PolicyKind};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::policies::Policies;
use serde::Serialize;

/// A queue that a policy matches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MatchRow {
    /// The queue.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// Whether the policy would apply to it, and not one of higher priority.
    pub applies: bool,
    /// The policy of the same kind that applies to it now.
    pub policy: Option<String>,
}

/// Returns the names of the queues that a message would enter, in order. No exchange records it, and random exchanges
/// choose anew each time.
///
/// # Errors
/// There is no such exchange.
pub fn route(
    vhost: &VirtualHost,
    exchange: &str,
    routing_key: &str,
    properties: &Properties,
) -> Result<Vec<String>, BrokerError> {
    if !exchange.is_empty() {
        vhost.with_topology(|topology| topology.check_exchange(exchange))?;
    }
    let mut header = Vec::new();
    properties.encode(0, &mut header);
    let queues = vhost.route_own(exchange, routing_key, HeaderView::parse(&header).ok());
    let queues = queues.iter().filter_map(|&id| vhost.queue_by_id(id));
    let mut names: Vec<String> = queues.map(|queue| queue.definition.name.to_string()).collect();
    names.sort_unstable();
    Ok(names)
}

/// Returns the queues that a policy would match if it was set.
///
/// # Errors
/// Its pattern is not a valid regular expression.
pub fn matches(
    vhost: &VirtualHost,
    kind: PolicyKind,
    policy: Policy,
) -> Result<Vec<MatchRow>, InvalidPolicy> {
    let (mut alone, mut all) = (Policies::default(), copy_policies(vhost)?);
    let name = policy.name.clone();
    alone.set(kind, policy.clone())?;
    all.set(kind, policy)?;
    let of_kind = |applied: &posthouse_vhosts::vhost::policies::AppliedPolicy| match kind {
        PolicyKind::User => applied.policy.clone(),
        PolicyKind::Operator => applied.operator_policy.clone(),
    };
    let rows = vhost.queues().into_iter().filter_map(|queue| {
        let (queue_name, object) = (&queue.definition.name, Object::Queue(queue.kind()));
        alone.applied_now(object, queue_name)?;
        let applied = all.applied_now(object, queue_name);
        let now = queue.lock().policy.clone();
        Some(MatchRow {
            name: queue_name.to_string(),
            kind: queue.kind().name(),
            applies: applied.as_ref().and_then(of_kind).as_ref() == Some(&name),
            policy: now.as_deref().and_then(of_kind).map(|name| name.to_string()),
        })
    });
    Ok(rows.collect())
}

/// Copies the policies of a virtual host, so that a change can be tried on them.
pub(crate) fn copy_policies(vhost: &VirtualHost) -> Result<Policies, InvalidPolicy> {
    let mut all = Policies::default();
    for known in PolicyKind::ALL {
        let policies: Vec<Policy> = vhost.look(|inner| inner.policies.list(known).cloned().collect());
        policies.into_iter().try_for_each(|policy| all.set(known, policy))?;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use posthouse_model::policy::PolicyKind::User;
    use posthouse_node::broker::declare::QueueDeclaration;
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use serde_json::json;

    use super::*;

    fn policy(name: &str, pattern: &str, priority: i64) -> Policy {
        let value = json!({"pattern": pattern, "definition": {"max-length": 5}, "priority": priority});
        Policy::from_value(name, &value, User).unwrap()
    }

    #[test]
    fn policy_preview_considers_existing_policies() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        for name in ["orders", "other", "more"] {
            let declaration = QueueDeclaration { name: name.into(), ..QueueDeclaration::default() };
            broker.declare_queue(&vhost, declaration, 0).unwrap();
        }
        crate::set_policy(&broker, "/", User, policy("strong", "^or", 5)).unwrap();
        let rows = matches(&vhost, User, policy("new", "^o", 1)).unwrap();
        let row = |name: &str, applies, policy: Option<&str>| MatchRow {
            name: name.to_owned(),
            kind: "classic",
            applies,
            policy: policy.map(str::to_owned),
        };
        assert_eq!(rows, [row("orders", false, Some("strong")), row("other", true, None)]);
        assert_eq!(vhost.look(|inner| inner.policies.list(User).count()), 1, "nothing was set");
    }
}
