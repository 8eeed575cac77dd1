//! The policies of one virtual host, and which of them apply to a queue or an exchange.
//!
//! Patterns are matched when an object is declared and, against every object, when a policy changes; never per
//! message. They mean what they mean to RabbitMQ ([`Pattern`]); a match that takes too many steps counts as none.

use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::name::Name;
use posthouse_model::policy::{self, Definition, InvalidPolicy, Object, Policy, PolicyKind, PolicySettings};
use posthouse_model::text::pattern::Pattern;

use posthouse_model::queue_settings::QueueSettings;

use crate::queue::setup::QueueSetup;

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
}

/// The policies of one virtual host.
#[derive(Debug, Default)]
pub struct Policies {
    user: Vec<Compiled>,
    operator: Vec<Compiled>,
    /// Merged definitions of pairs of policies.
    merged: HashMap<Places, Arc<AppliedPolicy>, foldhash::fast::RandomState>,
}

/// The indices in the two lists of the policies that apply to an object.
type Places = (Option<usize>, Option<usize>);

#[derive(Debug)]
struct Compiled {
    policy: Policy,
    pattern: Pattern,
}

impl Policies {
    /// Adds a policy or replaces the one of that name.
    ///
    /// # Errors
    /// When its pattern is not a valid regular expression.
    pub fn set(&mut self, kind: PolicyKind, policy: Policy) -> Result<(), InvalidPolicy> {
        let pattern = compile(&policy.pattern)?;
        let list = self.list_mut(kind);
        list.retain(|known| known.policy.name != policy.name);
        list.push(Compiled { policy, pattern });
        // The first that matches applies. Among equals it is the one whose name comes first.
        list.sort_by(|a, b| {
            b.policy.priority.cmp(&a.policy.priority).then_with(|| a.policy.name.cmp(&b.policy.name))
        });
        self.merged.clear();
        Ok(())
    }

    /// Removes a policy; false when there is none of that name.
    pub fn clear(&mut self, kind: PolicyKind, name: &str) -> bool {
        let list = self.list_mut(kind);
        let before = list.len();
        list.retain(|known| &*known.policy.name != name);
        let cleared = list.len() < before;
        self.merged.clear();
        cleared
    }

    /// All policies of a kind, in the order in which they are tried.
    pub fn list(&self, kind: PolicyKind) -> impl Iterator<Item = &Policy> {
        let list = match kind {
            PolicyKind::User => &self.user,
            PolicyKind::Operator => &self.operator,
        };
        list.iter().map(|known| &known.policy)
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.user.is_empty() && self.operator.is_empty()
    }

    /// Returns the policies that apply to an object; none if no pattern matches its name. Cached for the next such
    /// object.
    pub fn applied(&mut self, object: Object, name: &str) -> Option<Arc<AppliedPolicy>> {
        let places = self.places(object, name)?;
        if let Some(known) = self.merged.get(&places) {
            return Some(known.clone());
        }
        let applied = Arc::new(self.merge(places));
        self.merged.insert(places, applied.clone());
        Some(applied)
    }

    /// Like [`Self::applied`], without the cache.
    pub fn applied_now(&self, object: Object, name: &str) -> Option<AppliedPolicy> {
        self.places(object, name).map(|places| self.merge(places))
    }

    fn places(&self, object: Object, name: &str) -> Option<Places> {
        let first = |list: &[Compiled]| list.iter().position(|known| known.matches(object, name));
        Some((first(&self.user), first(&self.operator))).filter(|places| *places != (None, None))
    }

    fn merge(&self, (user, operator): Places) -> AppliedPolicy {
        let user = user.map(|place| &self.user[place].policy);
        let operator = operator.map(|place| &self.operator[place].policy);
        let definition = policy::merged(user.map(|p| &p.definition), operator.map(|p| &p.definition));
        AppliedPolicy {
            policy: user.map(|policy| policy.name.clone()),
            operator_policy: operator.map(|policy| policy.name.clone()),
            settings: PolicySettings::of_merged(&definition),
            definition,
        }
    }

    fn list_mut(&mut self, kind: PolicyKind) -> &mut Vec<Compiled> {
        match kind {
            PolicyKind::User => &mut self.user,
            PolicyKind::Operator => &mut self.operator,
        }
    }
}

/// The settings of a queue: its arguments merged with the policies that apply to it. Called when it is declared or
/// restored, and whenever the policies change.
pub(crate) fn effective_settings(setup: &QueueSetup, applied: Option<&AppliedPolicy>) -> QueueSettings {
    match applied {
        Some(applied) => setup.settings_under(&applied.settings),
        None => setup.settings(),
    }
}

impl Compiled {
    fn matches(&self, object: Object, name: &str) -> bool {
        if !self.policy.can_match(object) {
            return false;
        }
        self.pattern.matches(name).unwrap_or_else(|problem| {
            let (policy, pattern) = (&*self.policy.name, &*self.policy.pattern);
            tracing::warn!(
                policy, pattern, name, %problem,
                "policy not applied: cannot match its pattern with this name"
            );
            false
        })
    }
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
