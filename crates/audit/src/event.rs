//! What happened: who did what to which object, and how it ended.

use posthouse_model::uri::without_secrets;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::record;

/// Bytes of a text in a record. Longer ones are cut.
const TEXT_BYTES_MAX: usize = 512;

/// Bytes of the details of a record, as JSON.
const DETAILS_BYTES_MAX: usize = 4096;

/// Stands for a value that a record must not have, or has no room for.
pub const NOT_RECORDED: &str = "(not recorded)";

/// The action of a login, by any interface.
pub const LOGIN: &str = "login";

/// The interface of the log's own records.
pub const BROKER: &str = "broker";

/// How an action ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It is about to be carried out. A later record has its end.
    Begun,
    /// It was carried out.
    #[default]
    Succeeded,
    /// The credentials were wrong, or the user lacks a permission.
    Denied,
    /// It ended with another error.
    Failed,
    /// The caller left before its end, so it may have taken effect.
    Unknown,
}

impl Outcome {
    /// The names of all outcomes, as in records.
    pub const NAMES: [&str; 5] = ["begun", "succeeded", "denied", "failed", "unknown"];

    /// Returns its name in records.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

/// One action. Texts that do not apply are empty. Equal events are counted in one record.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Event {
    /// `http`, `console`, `control`, `amqp`, `mqtt` or `broker`.
    pub interface: String,
    /// Who acted.
    pub user: String,
    /// From where, without a port.
    pub address: String,
    /// A command, a route or a client's operation.
    pub action: String,
    /// The virtual host of the object.
    pub vhost: String,
    /// The name of what was acted on.
    pub object: String,
    /// Further arguments. Those that users chose must pass [`crate::details`].
    pub details: Map<String, Value>,
    /// How it ended.
    pub outcome: Outcome,
    /// Why it was denied or has failed. It must not quote a request.
    pub reason: String,
    /// The number of the record that announced this action.
    pub intent: Option<u64>,
}

impl Event {
    /// Describes a successful action without an object.
    pub fn new(interface: &str, user: &str, address: &str, action: &str) -> Self {
        let [interface, user, address, action] = [interface, user, address, action].map(str::to_owned);
        Self { interface, user, address, action, ..Self::default() }
    }

    /// Names the object.
    #[must_use]
    pub fn on(self, vhost: &str, object: &str) -> Self {
        Self { vhost: vhost.to_owned(), object: object.to_owned(), ..self }
    }

    /// Adds a detail that is no secret.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.details.insert(name.to_owned(), value.into());
        self
    }

    /// Sets the outcome and its reason.
    #[must_use]
    pub fn ended(self, outcome: Outcome, reason: &str) -> Self {
        Self { outcome, reason: reason.to_owned(), ..self }
    }

    /// Describes an action of the broker itself.
    pub fn of_broker(action: &str) -> Self {
        Self::new(BROKER, "", "", action)
    }

    /// Bounds the size, and removes credentials that were given in the place of a name.
    pub(crate) fn cleaned(mut self) -> Self {
        [&mut self.address, &mut self.vhost, &mut self.object, &mut self.reason].into_iter().for_each(clean);
        // An accepted name is no credential, and its owner must not be able to hide behind it.
        match self.action == LOGIN && self.outcome != Outcome::Succeeded {
            true => clean(&mut self.user),
            false => cut(&mut self.user),
        }
        self.details.values_mut().for_each(clean_value);
        let size = |value: &Value| value.to_string().len();
        // The largest go first, so that one padded argument does not displace the others.
        while self.details.iter().map(|(name, value)| name.len() + size(value)).sum::<usize>()
            > DETAILS_BYTES_MAX
        {
            match self.details.values_mut().max_by_key(|value| size(value)) {
                Some(largest) if size(largest) > 2 * NOT_RECORDED.len() => *largest = NOT_RECORDED.into(),
                _ => self.details.clear(),
            }
        }
        self
    }
}

fn clean_value(value: &mut Value) {
    match value {
        Value::String(text) => clean(text),
        Value::Array(items) => items.iter_mut().for_each(clean_value),
        Value::Object(fields) => fields.values_mut().for_each(clean_value),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Removes the login and the query of a URI, and a signed token, and cuts the rest to size.
fn clean(text: &mut String) {
    *text = without_secrets(text);
    // The header and the claims of a token are JSON objects in Base64.
    if let Some(token) = text.find("eyJ").filter(|at| text[*at..].contains(".eyJ")) {
        // With the start of its hash, a name that only looks like a token can still be recognised.
        let hash = record::hash(&text.as_bytes()[token..]);
        text.replace_range(token.., &format!("***{hash:.8}"));
    }
    cut(text);
}

fn cut(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
        text.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_texts_are_removed() {
        for (given, expected) in [
            ("amqp://ann:p@ss/word@host/v", "amqp://***@host/v"),
            ("amqp://ann:p@ss/w?rd@host/v", "amqp://***"),
            ("postgres://host/db?user=a@b&password=x", "postgres://host/db?***"),
            ("postgres://host/db?password=x", "postgres://host/db?***"),
            (
                "Bearer eyJhbGciOiJ9.eyJzdWIiOiJ9.c2ln",
                &format!("Bearer ***{:.8}", record::hash(b"eyJhbGciOiJ9.eyJzdWIiOiJ9.c2ln")),
            ),
            ("ann@example.org", "ann@example.org"),
            ("keyJar", "keyJar"),
        ] {
            assert_eq!(Event::new("http", given, "", "a").cleaned().user, given);
            let refused = Event::new("http", given, "", LOGIN).ended(Outcome::Denied, "");
            let event = refused.with("to", vec![given]).cleaned();
            assert_eq!((&*event.user, &event.details["to"][0]), (expected, &Value::from(expected)));
        }
    }

    #[test]
    fn padded_detail_does_not_displace_others() {
        let padding = vec!["\u{e9}".repeat(1000); 20];
        let event = Event::default().with("a", padding).with("tags", "administrator").cleaned();
        assert_eq!(
            Value::from(event.details),
            serde_json::json!({"a": NOT_RECORDED, "tags": "administrator"})
        );
    }
}
