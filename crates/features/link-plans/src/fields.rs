//! Reads the keys of a link's parameter. Errors name the key, and quote no value, which may be a URI with a password.

use std::time::Duration;

use posthouse_model::field::FieldTable;
use posthouse_model::text::nearest;
use posthouse_vhosts::definitions::arguments;
use serde_json::{Map, Value, json};

use super::endpoint::Endpoint;

/// URIs of one end.
const URIS_MAX: usize = 100;

/// The keys that have not been read yet.
pub(super) struct Fields {
    left: Map<String, Value>,
    known: Vec<&'static str>,
}

impl Fields {
    pub(super) fn of(value: &Value) -> Result<Self, String> {
        let mut left = value.as_object().ok_or("expected a JSON object")?.clone();
        left.retain(|_, value| !value.is_null());
        Ok(Self { left, known: Vec::new() })
    }

    /// Takes a key, if it is there.
    pub(super) fn take<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        read: impl FnOnce(Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        self.known.push(key);
        self.left
            .remove(key)
            .map(|value| read(value).ok_or_else(|| format!("{key}: expected {expected}")))
            .transpose()
    }

    /// Lets an older name stand for a key.
    pub(super) fn rename(&mut self, older: &str, key: &str) {
        if let Some(value) = self.left.remove(older) {
            self.left.entry(key).or_insert(value);
        }
    }

    /// Removes a key. Returns whether it asks for anything: tools write out `false` and empty values.
    pub(super) fn discard(&mut self, key: &str) -> bool {
        self.left
            .remove(key)
            .is_some_and(|value| ![json!(false), json!(""), json!([]), json!({})].contains(&value))
    }

    pub(super) fn name(&mut self, key: &'static str) -> Result<Option<String>, String> {
        self.take(key, "a text of at most 255 bytes", |value| {
            value.as_str().filter(|text| text.len() <= 255).map(str::to_owned)
        })
    }

    pub(super) fn number(&mut self, key: &'static str) -> Result<Option<u64>, String> {
        self.take(key, "a whole number from 0", |value| {
            value.as_u64().filter(|number| *number <= i64::MAX as u64)
        })
    }

    pub(super) fn flag(&mut self, key: &'static str) -> Result<bool, String> {
        Ok(self.take(key, "true or false", |value| value.as_bool())?.unwrap_or(false))
    }

    /// The first of the words is the default.
    pub(super) fn word(&mut self, key: &'static str, words: &[&'static str]) -> Result<&'static str, String> {
        let read = |value: Value| words.iter().copied().find(|word| value == *word);
        Ok(self.take(key, &words.join(" or "), read)?.unwrap_or(words[0]))
    }

    pub(super) fn object(&mut self, key: &'static str) -> Result<Map<String, Value>, String> {
        let read = |value| match value {
            Value::Object(fields) => Some(fields),
            // Erlang writes an empty object so.
            _ => value.as_array().is_some_and(Vec::is_empty).then(Map::new),
        };
        Ok(self.take(key, "a JSON object", read)?.unwrap_or_default())
    }

    pub(super) fn table(&mut self, key: &'static str) -> Result<FieldTable, String> {
        arguments::to_table(self.object(key)?).map_err(|problem| format!("{key}: {problem}"))
    }

    /// Reads a URI or a list of them, which is required.
    pub(super) fn endpoints(&mut self, key: &'static str) -> Result<Vec<Endpoint>, String> {
        self.endpoints_of(key, false)
    }

    /// The same for an end that may speak AMQP 1.0.
    pub(super) fn endpoints_of(
        &mut self,
        key: &'static str,
        is_amqp10: bool,
    ) -> Result<Vec<Endpoint>, String> {
        let expected = format!("a URI, or a list of 1 to {URIS_MAX}");
        let texts = self.take(key, &expected, |value| match value {
            Value::String(text) => Some(vec![text]),
            list => serde_json::from_value::<Vec<String>>(list)
                .ok()
                .filter(|all| (1..=URIS_MAX).contains(&all.len())),
        })?;
        let texts = texts.ok_or_else(|| format!("{key}: expected {expected}, got none"))?;
        texts
            .iter()
            .map(|text| Endpoint::parse(text, is_amqp10).map_err(|problem| format!("{key}: {problem}")))
            .collect()
    }

    /// In RabbitMQ 0 is no limit; here it is the largest one.
    pub(super) fn prefetch(&mut self, key: &'static str) -> Result<u16, String> {
        let count = self.number(key)?.unwrap_or(1000);
        Ok(u16::try_from(count).ok().filter(|count| *count > 0).unwrap_or(u16::MAX))
    }

    /// Reads `ack-mode`: whether the source is acknowledged before the destination has confirmed.
    pub(super) fn acks_early(&mut self) -> Result<bool, String> {
        Ok(self.word("ack-mode", &["on-confirm", "on-publish", "no-ack"])? != "on-confirm")
    }

    pub(super) fn reconnect_delay(&mut self) -> Result<Duration, String> {
        let read = |value: Value| Duration::try_from_secs_f64(value.as_f64()?.min(1e6)).ok();
        Ok(self.take("reconnect-delay", "seconds", read)?.unwrap_or(Duration::from_secs(5)))
    }

    /// Refuses the keys that nobody has asked for.
    pub(super) fn finish(self) -> Result<(), String> {
        let Some(key) = self.left.keys().next() else { return Ok(()) };
        let meant = nearest::meant(key, self.known.iter()).map(|meant| format!("; the nearest is {meant}"));
        Err(format!("there is no key {key:.60?}{}", meant.unwrap_or_default()))
    }
}
