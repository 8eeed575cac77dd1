//! The policies of one virtual host, and which of them apply to a queue or an exchange.
//!
//! Patterns are matched when an object is declared and when a policy that matches it changes; never per
//! message. They mean what they mean to RabbitMQ ([`Pattern`]); a match that takes too many steps counts as none.

use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::name::Name;
use posthouse_model::policy::{self, Definition, InvalidPolicy, Object, Policy, PolicyKind, PolicySettings};
use posthouse_model::text::pattern::Pattern;

use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::topic::Cleanup;

use crate::queue::setup::QueueSetup;
use crate::vhost::policy_list::{Compiled, PolicyList};

/// The policies that apply to an object. Shared by all objects to which the same policies apply.
#[derive(Debug)]
pub struct AppliedPolicy {
    /// The policy's name.
    pub policy: Option<Name>,
    /// The operator policy's name.
    pub operator_policy: Option<Name>,
    /// The merged definition of both.
    pub definition: Definition,
    /// The merged definition as typed settings.
    pub settings: PolicySettings,
    /// The operator policy's own `max-length-bytes`.
    operator_max_bytes: Option<u64>,
}

/// The policies of one virtual host.
#[derive(Debug, Default)]
pub struct Policies {
    user: PolicyList,
    operator: PolicyList,
    /// Merged definitions, by the names of the two policies.
    merged: HashMap<[Option<Name>; 2], Arc<AppliedPolicy>, foldhash::fast::RandomState>,
    changes: Changes,
}

/// The policies that were set, replaced or cleared since they were last applied.
#[derive(Debug, Default)]
pub(crate) struct Changes(Vec<Arc<Compiled>>);

/// After more changes than this, all objects are matched anew.
const CHANGES_MAX: usize = 8;

impl Changes {
    /// Whether other policies may apply to an object of this name now. Without changes, another thread is applying them
    /// and may not be done.
    pub(crate) fn concern(&self, name: &str) -> bool {
        !(1..=CHANGES_MAX).contains(&self.0.len()) || self.0.iter().any(|policy| policy.matches_name(name))
    }

    fn add(&mut self, policies: impl IntoIterator<Item = Arc<Compiled>>) {
        self.0.extend(policies);
        self.0.truncate(CHANGES_MAX + 1);
    }
}

impl Policies {
    /// Adds a policy or replaces the one of that name.
    ///
    /// # Errors
    /// When its pattern is not a valid regular expression.
    pub fn set(&mut self, kind: PolicyKind, policy: Policy) -> Result<(), InvalidPolicy> {
        let policy = Arc::new(Compiled::new(compile(&policy.pattern)?, policy));
        self.clear(kind, &policy.policy.name);
        self.list_mut(kind).insert(policy.clone());
        self.changes.add([policy]);
        Ok(())
    }

    /// Removes a policy; false when there is none of that name.
    pub fn clear(&mut self, kind: PolicyKind, name: &str) -> bool {
        let Some(former) = self.list_mut(kind).remove(name) else { return false };
        self.changes.add([former]);
        self.merged.retain(|names, _| names.iter().flatten().all(|known| **known != *name));
        true
    }

    /// Takes the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// All policies of a kind, in the order in which they are tried.
    pub fn list(&self, kind: PolicyKind) -> impl Iterator<Item = &Policy> {
        self.of(kind).iter().map(|known| &known.policy)
    }

    /// The policy of that name.
    pub fn get(&self, kind: PolicyKind, name: &str) -> Option<&Policy> {
        self.of(kind).get(name).map(|known| &known.policy)
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.user.is_empty() && self.operator.is_empty()
    }

    /// Returns the policies that apply to an object; none if no pattern matches its name. Cached for the next such
    /// object.
    pub fn applied(&mut self, object: Object, name: &str) -> Option<Arc<AppliedPolicy>> {
        let both = [&self.user, &self.operator].map(|list| list.first_for(object, name));
        let names = both.map(|policy| policy.map(|policy| policy.name.clone()));
        let merged = || Arc::new(merge(both));
        (names != [None, None]).then(|| self.merged.entry(names).or_insert_with(merged).clone())
    }

    /// Like [`Self::applied`], without the cache.
    pub fn applied_now(&self, object: Object, name: &str) -> Option<AppliedPolicy> {
        let both = [&self.user, &self.operator].map(|list| list.first_for(object, name));
        both.iter().any(Option::is_some).then(|| merge(both))
    }

    pub(super) fn of(&self, kind: PolicyKind) -> &PolicyList {
        match kind {
            PolicyKind::User => &self.user,
            PolicyKind::Operator => &self.operator,
        }
    }

    fn list_mut(&mut self, kind: PolicyKind) -> &mut PolicyList {
        match kind {
            PolicyKind::User => &mut self.user,
            PolicyKind::Operator => &mut self.operator,
        }
    }
}

fn merge([user, operator]: [Option<&Policy>; 2]) -> AppliedPolicy {
    let definition = policy::merged(user.map(|p| &p.definition), operator.map(|p| &p.definition));
    AppliedPolicy {
        policy: user.map(|policy| policy.name.clone()),
        operator_policy: operator.map(|policy| policy.name.clone()),
        operator_max_bytes: operator.and_then(|policy| policy.definition.get("max-length-bytes")?.as_u64()),
        settings: PolicySettings::of_merged(&definition),
        definition,
    }
}

/// The settings of a queue: its arguments merged with the policies that apply to it. Called when it is declared or
/// restored, and whenever the policies change.
pub fn effective_settings(setup: &QueueSetup, applied: Option<&AppliedPolicy>) -> QueueSettings {
    let Some(applied) = applied else { return setup.settings() };
    let mut settings = setup.settings_under(&applied.settings);
    // A cleanup policy may switch off a user's limits, but not an operator's.
    let cleanup = settings.topic.cleanup;
    if !cleanup.deletes() && applied.operator_max_bytes.is_some() {
        settings.topic.cleanup = if cleanup.compacts() { Cleanup::CompactAndDelete } else { Cleanup::Delete };
        (settings.max_length_bytes, settings.max_age_ms) = (applied.operator_max_bytes, None);
    }
    settings
}

/// Compiles a policy's pattern.
///
/// # Errors
/// When it is not a valid regular expression; the text begins as RabbitMQ's does.
pub fn compile(pattern: &str) -> Result<Pattern, InvalidPolicy> {
    Pattern::new(pattern).map_err(|problem| {
        InvalidPolicy(format!("pattern should be regular expression but is invalid: {problem}"))
    })
}

#[cfg(test)]
mod tests {
    use posthouse_model::queue_kind::QueueKind;
    use serde_json::{Value, json};

    use crate::vhost::policies::*;

    fn policy(name: &str, value: &Value) -> Policy {
        Policy::from_value(name, value, PolicyKind::User).unwrap()
    }

    fn set(policies: &mut Policies, kind: PolicyKind, name: &str, pattern: &str, priority: i64) {
        let definition = json!({"queue-version": if name.ends_with('1') { 1 } else { 2 }});
        let value = json!({"pattern": pattern, "definition": definition, "priority": priority});
        policies.set(kind, policy(name, &value)).unwrap();
    }

    fn names(policies: &mut Policies, queue: &str) -> (Option<String>, Option<String>) {
        let Some(applied) = policies.applied(Object::Queue(QueueKind::Classic), queue) else {
            return (None, None);
        };
        let text = |name: &Option<Name>| name.as_ref().map(|name| name.to_string());
        (text(&applied.policy), text(&applied.operator_policy))
    }

    #[test]
    fn compacted_stream_keeps_the_limit_of_an_operator_alone() {
        use posthouse_model::field::{FieldTable, FieldValue};
        let arguments =
            [("x-queue-type", "stream"), ("x-stream-cleanup-policy", "compact"), ("x-max-age", "1h")];
        let arguments = arguments.map(|(name, value)| (name.to_owned(), FieldValue::string(value)));
        let setup = QueueSetup::declared(FieldTable(arguments.into()));
        let limit = |bytes| policy("p", &json!({"pattern": "", "definition": {"max-length-bytes": bytes}}));
        let limits = |policies| {
            let limits = posthouse_queue::stream::retention::Limits::of(&effective_settings(
                &setup,
                Some(&merge(policies)),
            ));
            (limits.max_bytes, limits.max_age_ms)
        };
        let (small, large) = (limit(5), limit(9));
        assert_eq!(limits([Some(&small), None]), (None, None));
        assert_eq!(limits([Some(&small), Some(&large)]), (Some(9), None));
    }

    #[test]
    fn matching_policy_of_the_highest_priority_applies() {
        let mut policies = Policies::default();
        assert!(policies.is_empty());
        set(&mut policies, PolicyKind::User, "low", "^a", -1);
        set(&mut policies, PolicyKind::User, "b", "a", 3);
        set(&mut policies, PolicyKind::User, "a", "a", 3);
        set(&mut policies, PolicyKind::User, "high", "^aa$", 7);
        set(&mut policies, PolicyKind::Operator, "op", "z|aa", 0);
        let some = |name: &str| Some(name.to_owned());
        for (queue, expected) in [
            ("aa", (some("high"), some("op"))),
            ("xaax", (some("a"), some("op"))),
            ("ab", (some("a"), None)),
            ("z", (None, some("op"))),
            ("q", (None, None)),
        ] {
            assert_eq!(names(&mut policies, queue), expected, "{queue}");
        }
        assert!(policies.clear(PolicyKind::User, "a") && !policies.clear(PolicyKind::User, "a"));
        assert_eq!(names(&mut policies, "ab"), (some("b"), None));
        set(&mut policies, PolicyKind::User, "b", "^x", 3);
        assert_eq!(names(&mut policies, "ab"), (some("low"), None), "replaced, not added");
    }

    #[test]
    fn objects_share_merged_policies() {
        let mut policies = Policies::default();
        set(&mut policies, PolicyKind::User, "v1", "^a", 0);
        set(&mut policies, PolicyKind::Operator, "o", "^a", 0);
        let applied = policies.applied(Object::Queue(QueueKind::Classic), "a1").unwrap();
        assert_eq!(Value::Object(applied.definition.clone()), json!({"queue-version": 2}));
        assert!(Arc::ptr_eq(&applied, &policies.applied(Object::Exchange, "a2").unwrap()));
    }

    #[test]
    fn patterns_match_as_in_rabbitmq() {
        let matches = |pattern: &str, name: &str| {
            let value = json!({"pattern": pattern, "definition": {"queue-version": 2}});
            let mut policies = Policies::default();
            policies.set(PolicyKind::User, policy("p", &value)).unwrap();
            policies.applied(Object::Queue(QueueKind::Classic), name).is_some()
        };
        assert!(matches("", "anything") && matches("b", "abc"));
        assert!(matches(r"^(?!amq\.).*", "orders") && !matches(r"^(?!amq\.).*", "amq.gen-1"));
        assert!(matches(r"^(.)\1$", "aa") && !matches(r"^(.)\1$", "ab"));
        let long = "a".repeat(255);
        assert!(!matches(r"^((a|aa)+)\1b$", &long), "gives up instead of trying for ever");
        for pattern in ["(", "a**", "[", "(a{1000}){1000}"] {
            let text = compile(pattern).unwrap_err().to_string();
            assert!(text.starts_with("pattern should be regular expression but is invalid: "), "{text}");
            assert!(text.len() > 60 && !text.contains('\n'), "{text}");
        }
    }
}
