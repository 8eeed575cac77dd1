//! One object of a document, from which fields are taken one by one; errors name the object.

use posthouse_model::name::{Name, strip_cr_lf};
use serde_json::{Map, Value};

use super::{Notes, OWN, Result};

pub(super) struct Entry {
    /// Such as `queues`.
    section: &'static str,
    /// Such as `queue 'q' in vhost '/'`; section and index until that is known.
    label: String,
    fields: Map<String, Value>,
    /// The virtual host to import everything into; none for those that the document names.
    into: Option<Name>,
    /// Keys that were removed from the object because only RabbitMQ 3 has them.
    former: Vec<String>,
}

impl Entry {
    /// Creates an entry from the object at an index of a section, with its settings for this broker merged in.
    pub(super) fn new(section: &'static str, place: usize, value: Value, into: Option<Name>) -> Result<Self> {
        let label = format!("{section}[{place}]");
        let mut fields = match value {
            Value::Object(fields) => fields,
            other => return Err(format!("{label}: expected an object, got {}", kind(&other))),
        };
        if let Some(Value::Object(own)) = fields.remove(OWN) {
            merge(&mut fields, own);
        }
        Ok(Self { section, label, fields, into, former: Vec::new() })
    }

    /// Sets the object's name in errors.
    pub(super) fn label(&mut self, label: String) {
        self.label = label;
    }

    /// An error that names the object.
    pub(super) fn bad(&self, problem: impl std::fmt::Display) -> String {
        format!("{}: {problem}", self.label)
    }

    /// Records keys that were removed from the object because only RabbitMQ 3 has them.
    pub(super) fn was_former(&mut self, keys: Vec<String>) {
        self.former.extend(keys);
    }

    /// Takes a field of any type; none when it is missing.
    pub(super) fn take(&mut self, key: &str) -> Option<Value> {
        self.fields.remove(key)
    }

    /// Takes a string; none when it is missing.
    pub(super) fn optional_text(&mut self, key: &str) -> Result<Option<String>> {
        match self.take(key) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(self.bad(format!("{key}: expected a text, got {}", kind(&other)))),
        }
    }

    /// Takes a required string.
    pub(super) fn text(&mut self, key: &str) -> Result<String> {
        self.optional_text(key)?.ok_or_else(|| self.bad(format!("expected a field '{key}', got none")))
    }

    /// Takes a required name, which may be empty.
    pub(super) fn name(&mut self, key: &str) -> Result<Name> {
        let text = self.text(key)?;
        self.to_name(key, &text)
    }

    /// Takes a required, non-empty name.
    pub(super) fn filled_name(&mut self, key: &str) -> Result<Name> {
        let name = self.name(key)?;
        self.filled(key, name)
    }

    /// Takes the name of an exchange or a queue, which may be empty, without the line ends that declarations ignore.
    pub(super) fn declared_name(&mut self, key: &str) -> Result<Name> {
        let text = self.text(key)?;
        self.to_name(key, &strip_cr_lf(&text))
    }

    /// Like [`Self::declared_name`], but the name must not be empty.
    pub(super) fn filled_declared_name(&mut self, key: &str) -> Result<Name> {
        let name = self.declared_name(key)?;
        self.filled(key, name)
    }

    fn to_name(&self, key: &str, text: &str) -> Result<Name> {
        Name::new(text).map_err(|_| {
            self.bad(format!("{key}: expected a name of at most 255 bytes, got {} bytes", text.len()))
        })
    }

    fn filled(&self, key: &str, name: Name) -> Result<Name> {
        match name.is_empty() {
            true => Err(self.bad(format!("{key}: expected a name, got an empty one"))),
            false => Ok(name),
        }
    }

    /// Takes the virtual host that the object is for.
    pub(super) fn vhost(&mut self) -> Result<Name> {
        match self.into.clone() {
            Some(vhost) => {
                self.take("vhost");
                Ok(vhost)
            }
            None => self.filled_name("vhost"),
        }
    }

    /// Takes a boolean; `missing` when it is not there.
    pub(super) fn flag(&mut self, key: &str, missing: bool) -> Result<bool> {
        match self.take(key) {
            None => Ok(missing),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(other) => Err(self.bad(format!("{key}: expected true or false, got {}", kind(&other)))),
        }
    }

    /// Takes an object; empty when it is missing. RabbitMQ 3 writes some objects as lists of pairs.
    pub(super) fn object(&mut self, key: &str) -> Result<Map<String, Value>> {
        let value = self.take(key).unwrap_or_default();
        object(value).map_err(|other| self.bad(format!("{key}: expected an object, got {}", kind(&other))))
    }

    /// Notes fields that were not read, and in `former` the object if keys of RabbitMQ 3 were removed from it.
    pub(super) fn finish(self, left_out: &mut Notes, former: &mut Notes) {
        for key in self.fields.keys() {
            left_out.note(format!("{}: the field '{key}' is not known", self.section));
        }
        if !self.former.is_empty() {
            former.note(format!("{} ({})", self.label, self.former.join(", ")));
        }
    }
}

/// Merges an object's settings for this broker into the others. Where both have a value, an empty text is replaced and
/// anything else stays: it was changed after the export.
fn merge(fields: &mut Map<String, Value>, own: Map<String, Value>) {
    for (key, value) in own {
        match (fields.get_mut(&key), value) {
            (Some(Value::Object(fields)), Value::Object(own)) => merge(fields, own),
            (Some(there), value) if there == "" => *there = value,
            (Some(_), _) => {}
            (None, value) => drop(fields.insert(key, value)),
        }
    }
}

/// Reads an object, or a list of pairs of a key and a value in its place; null is an empty object.
pub(super) fn object(value: Value) -> std::result::Result<Map<String, Value>, Value> {
    match value {
        Value::Object(fields) => Ok(fields),
        Value::Null => Ok(Map::new()),
        Value::Array(pairs) => {
            let is_pair =
                |pair: &Value| pair.as_array().is_some_and(|pair| matches!(&pair[..], [Value::String(_), _]));
            if !pairs.iter().all(is_pair) {
                return Err(Value::Array(pairs));
            }
            let split = |pair: Value| match pair {
                Value::Array(mut pair) => match (pair.pop(), pair.pop()) {
                    (Some(value), Some(Value::String(key))) => Some((key, value)),
                    _ => None,
                },
                _ => None,
            };
            Ok(pairs.into_iter().filter_map(split).collect())
        }
        other => Err(other),
    }
}

/// The type of a value, without showing it: it may be a secret.
pub(super) fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a text",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}
