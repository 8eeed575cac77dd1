//! The keys of a policy's definition, which are rows of [`crate::queue_settings`]'s table.
//!
//! An unknown key is refused, as in RabbitMQ. Keys of RabbitMQ's plugins that this broker does not have come with
//! imported definitions and are stored without effect; an operator cannot set them, because a setting must have its
//! effect.

use serde_json::Value;

use super::{ApplyTo, Definition, ErlangTerm, InvalidPolicy, PolicyKind};
use crate::name::Name;
use crate::queue_kind::QueueKind;
use crate::queue_settings::{Given, Key, SETTINGS, Setting};
use crate::text::nearest::meant;
use crate::text::pattern::Pattern;

/// Keys of RabbitMQ's plugin for sharding. Operator policies cannot have them.
const OF_ABSENT_PLUGINS: [&str; 2] = ["routing-key", "shards-per-node"];

/// The keys that choose the upstreams of federation: one by name, those of a set, or those that a pattern matches.
/// Operator policies cannot have them.
pub const FEDERATION_KEYS: [&str; 3] =
    ["federation-upstream", "federation-upstream-set", "federation-upstream-pattern"];

/// The typed settings of a definition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PolicySettings(Vec<(&'static str, Given)>);

impl PolicySettings {
    /// Reads and checks a definition.
    ///
    /// # Errors
    /// With RabbitMQ's text when it is empty, has a key that is not known (for this kind), or a value is not valid.
    pub fn parse(definition: &Definition, kind: PolicyKind) -> Result<Self, InvalidPolicy> {
        if definition.is_empty() {
            return Err(InvalidPolicy("no policy provided".to_owned()));
        }
        check_known(definition, kind)?;
        let mut settings = Self::default();
        for (row, key) in keys() {
            if let Some(value) = definition.get(key.name) {
                let given = row.values.read_policy(value).ok_or_else(|| {
                    let text = format!("{} is not a valid {}", ErlangTerm(value), key.called);
                    // Some of RabbitMQ's names for a value describe the expected values.
                    let is_explained = key.called.contains('.');
                    let expected = row.values.in_policies();
                    InvalidPolicy(if is_explained { text } else { format!("{text} (expected {expected})") })
                })?;
                settings.0.push((key.name, given));
            }
        }
        settings.check_delayed_retry()?;
        Ok(settings)
    }

    /// Reads the result of [`super::merged`], whose definitions were checked.
    pub fn of_merged(definition: &Definition) -> Self {
        let read = |(row, key): (&Setting, &'static Key)| {
            Some((key.name, row.values.read_policy(definition.get(key.name)?)?))
        };
        Self(keys().filter_map(read).collect())
    }

    /// Returns the exchange that gets messages for which an exchange has no route. The argument of the same name wins.
    pub fn alternate_exchange(&self) -> Option<Name> {
        self.get("alternate-exchange").cloned().and_then(Given::name)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Given> {
        self.0.iter().find(|(name, _)| *name == key).map(|(_, given)| given)
    }

    /// The type may be left to the arguments.
    fn check_delayed_retry(&self) -> Result<(), InvalidPolicy> {
        let number = |key| self.get(key).and_then(Given::number);
        let text = match (
            self.get("delayed-retry-type"),
            number("delayed-retry-min"),
            number("delayed-retry-max"),
        ) {
            (Some(Given::Word(kind)), None, _) if *kind != "disabled" => {
                format!("delayed-retry-min is required when delayed-retry-type is {kind}")
            }
            (_, Some(min), Some(max)) if max < min => {
                format!("delayed-retry-max ({max}) must not be smaller than delayed-retry-min ({min})")
            }
            _ => return Ok(()),
        };
        Err(InvalidPolicy(text))
    }
}

/// Returns the settings that policies can have.
fn keys() -> impl Iterator<Item = (&'static Setting, &'static Key)> {
    SETTINGS.iter().filter_map(|row| Some((row, row.policy.as_ref()?)))
}

fn find(name: &str) -> Option<(&'static Setting, &'static Key)> {
    keys().find(|(_, key)| key.name == name)
}

/// Returns whether a key keeps its policy from queues of that type, because RabbitMQ's lack it. The exception is a key
/// that they have here, in a policy for them alone. An exchange can have any policy, and uses the keys for exchanges.
pub(super) fn is_foreign(name: &str, apply_to: ApplyTo, kind: QueueKind) -> bool {
    find(name).is_some_and(|(row, key)| {
        key.skips.contains(&kind) && !(row.queues.of(kind).is_some() && apply_to.is_only(kind))
    })
}

fn check_known(definition: &Definition, kind: PolicyKind) -> Result<(), InvalidPolicy> {
    let known = |name: &str| match find(name) {
        Some((_, key)) => key.operator.is_some() || kind == PolicyKind::User,
        None => {
            kind == PolicyKind::User && (OF_ABSENT_PLUGINS.contains(&name) || FEDERATION_KEYS.contains(&name))
        }
    };
    let unknown: Vec<_> = definition.iter().filter(|(name, _)| !known(name)).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    let term = |(name, value): &(&String, &Value)| {
        format!("{{{},{}}}", ErlangTerm(&Value::from(name.as_str())), ErlangTerm(value))
    };
    let terms: Vec<_> = unknown.iter().map(term).collect();
    let words: Vec<_> = unknown.iter().map(|(name, _)| explain(name, unknown.len() == 1)).collect();
    let text = format!("[{}] are not recognised policy settings ({})", terms.join(","), words.join("; "));
    Err(InvalidPolicy(text))
}

/// Explains why a key is not recognised; `is_only` when it is the only one.
fn explain(name: &str, is_only: bool) -> String {
    match meant(name, keys().map(|(_, key)| key.name)) {
        Some(known) if known == name => format!("operator policies cannot have {name}"),
        Some(known) if is_only => format!("the nearest is {known}"),
        Some(known) => format!("the nearest to {name} is {known}"),
        None => format!("there is no setting {name}"),
    }
}

/// Returns the winning value of a key that both a policy and an operator policy have.
pub(super) fn merged<'a>(key: &str, said: &'a Value, bound: &'a Value) -> &'a Value {
    let Some((row, key)) = find(key) else { return bound };
    match (key.operator, row.values.read_policy(said), row.values.read_policy(bound)) {
        (Some(counts), Some(first), Some(second)) if counts.takes_first(&first, &second) => said,
        _ => bound,
    }
}

/// Refuses a definition with a key that has no effect here.
pub(super) fn check_supported(definition: &Definition) -> Result<(), InvalidPolicy> {
    let given: Vec<_> =
        FEDERATION_KEYS.into_iter().filter_map(|key| Some((key, definition.get(key)?))).collect();
    match given[..] {
        [(first, _), (second, _), ..] => {
            return Err(InvalidPolicy(format!("cannot specify {first} and {second} together")));
        }
        [(key, value)] => {
            let text = value.as_str().ok_or_else(|| InvalidPolicy(format!("expected {key} to be a text")))?;
            if key == FEDERATION_KEYS[2] {
                Pattern::new(text).map_err(|problem| InvalidPolicy(format!("{key}: {problem}")))?;
            }
        }
        [] => {}
    }
    match definition.keys().find(|key| OF_ABSENT_PLUGINS.contains(&key.as_str())) {
        Some(key) => Err(InvalidPolicy(format!("policy key '{key}' is not supported yet"))),
        None => Ok(()),
    }
}
