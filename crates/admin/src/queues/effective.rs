//! Shows the settings that a queue has, and where each comes from.

use posthouse_model::policy::{Definition, PolicyKind};
use posthouse_model::queue_settings::QueueSettings;
use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde::Serialize;
use serde_json::Value;

/// A setting of a queue.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SettingRow {
    /// Its name in policies, or else that of the argument.
    pub name: &'static str,
    /// The effective value.
    pub value: Value,
    /// `argument`, `policy` or `operator policy`
    pub origin: &'static str,
    /// The policy's name, if it comes from one.
    pub policy: Option<String>,
    /// The value that the queue was declared with, if a policy wins over it.
    pub declared: Option<Value>,
    /// The value of the policies, if the argument wins over it.
    pub overruled: Option<Value>,
}

/// Lists the settings that arguments or policies give to a queue.
pub fn settings(vhost: &VirtualHost, queue: &QueueHandle) -> Vec<SettingRow> {
    let (arguments, applied) = {
        let state = queue.lock();
        (state.setup.arguments.clone(), state.policy.clone())
    };
    let definition_of = |kind, name: Option<&str>| -> Option<Definition> {
        let found = |inner: &posthouse_vhosts::vhost::Inner| {
            let policy = inner.policies.get(kind, name?);
            policy.map(|policy| policy.definition.clone())
        };
        name.and_then(|_| vhost.look(found))
    };
    let applied = applied.as_deref();
    let user = definition_of(PolicyKind::User, applied.and_then(|applied| applied.policy.as_deref()));
    let declared_values = table_value(&arguments);
    let policy_settings = applied.map(|applied| applied.settings.clone()).unwrap_or_default();
    let rows = QueueSettings::origins(&arguments, &policy_settings).into_iter().filter_map(|origin| {
        let declared = origin.argument.and_then(|name| declared_values.get(name)).cloned();
        let said = origin.policy_key.and_then(|key| applied?.definition.get(key));
        // The merged value comes from the operator policy if the user policy has a different value or none.
        let is_users =
            origin.policy_key.is_some_and(|key| user.as_ref().and_then(|user| user.get(key)) == said);
        let (source, policy) = match (origin.is_argument, is_users) {
            (true, _) => ("argument", None),
            (false, true) => ("policy", applied?.policy.as_deref()),
            (false, false) => ("operator policy", applied?.operator_policy.as_deref()),
        };
        let said = said.cloned();
        let (value, declared, overruled) = match origin.is_argument {
            true => (declared, None, said.filter(|_| origin.is_contested)),
            false => (said, declared.filter(|_| origin.is_contested), None),
        };
        Some(SettingRow {
            name: origin.policy_key.or(origin.argument)?,
            value: value?,
            origin: source,
            policy: policy.map(str::to_owned),
            declared,
            overruled,
        })
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::policy::Policy;
    use posthouse_node::broker::declare::QueueDeclaration;
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use serde_json::json;

    use super::*;

    #[test]
    fn each_setting_names_the_policy_or_the_argument_that_wins() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let set = |kind, name, definition| {
            let policy = Policy::from_value(name, &json!({"pattern": ".*", "definition": definition}), kind);
            crate::set_policy(&broker, "/", kind, policy.unwrap()).unwrap();
        };
        set(PolicyKind::User, "mine", json!({"max-length": 9, "expires": 70_000}));
        set(PolicyKind::Operator, "theirs", json!({"expires": 60_000}));
        let number = |name: &str, value| (name.to_owned(), FieldValue::I32(value));
        let arguments = FieldTable(vec![number("x-max-length", 10), number("x-message-ttl", 5)]);
        let declaration = QueueDeclaration { name: "q".into(), arguments, ..QueueDeclaration::default() };
        let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
        let rows = settings(&vhost, &queue);
        let of = |name: &str| {
            let row = rows.iter().find(|row| row.name == name).unwrap();
            (row.value.clone(), row.origin, row.policy.as_deref(), row.declared.clone())
        };
        assert_eq!(of("max-length"), (json!(9), "policy", Some("mine"), Some(json!(10))));
        assert_eq!(of("expires"), (json!(60_000), "operator policy", Some("theirs"), None));
        assert_eq!(of("message-ttl"), (json!(5), "argument", None, None));
    }
}
