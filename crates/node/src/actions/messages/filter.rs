//! Selects messages by their routing, properties, headers and bodies: for browsing, purging and moving some of a
//! queue's messages.
//!
//! ```text
//! filter   NAME=VALUE     the field is there and its text is VALUE
//!          NAME           the field is there
//!          sql:SELECTOR   the selector selects the message, as in a binding to a JMS topic exchange
//!          body:TEXT      the body contains TEXT
//! NAME     exchange | routing_key | key | headers.KEY | a property such as message_id, type, priority, delivery_mode
//! ```
//!
//! `key` is the key of a Kafka record, and the routing key of a message without one.
//! Numbers are compared by their decimal text, booleans as `true` and `false`. Several filters must all hold.

use memchr::memmem;
use posthouse_model::field::FieldValue;
use posthouse_model::message::props::named::PropertyValue;
use posthouse_model::message::props::{HeaderView, Property};
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::topic::KEY_HEADER;
use posthouse_model::text::selector::Selector;
use serde::{Deserialize, Serialize};

/// Prefix of a selector.
const SELECTOR: &str = "sql:";
/// Prefix of a text that bodies contain.
const BODY: &str = "body:";

/// One condition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MessageFilter {
    /// As it was given, which is how other nodes get it.
    text: String,
    condition: Condition,
}

impl From<MessageFilter> for String {
    fn from(filter: MessageFilter) -> Self {
        filter.text
    }
}

impl TryFrom<String> for MessageFilter {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

#[derive(Clone, PartialEq, Debug)]
enum Condition {
    Field(Field, Option<String>),
    Selector(Selector),
    Body(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Field {
    Exchange,
    RoutingKey,
    Key,
    Property(Property),
    Header(String),
}

impl MessageFilter {
    /// Parses `NAME=VALUE`, `NAME`, `sql:SELECTOR` or `body:TEXT`. The error says what was expected and what was found.
    pub fn parse(text: &str) -> Result<Self, String> {
        let filter = |condition| Self { text: text.to_owned(), condition };
        if let Some(selector) = text.strip_prefix(SELECTOR) {
            let selector =
                Selector::parse(selector).map_err(|problem| format!("filter: {SELECTOR} {problem}"))?;
            return Ok(filter(Condition::Selector(selector)));
        }
        if let Some(part) = text.strip_prefix(BODY) {
            let is_text = !part.is_empty();
            let expected = || format!("filter: expected a text after {BODY}, got none");
            return is_text.then(|| filter(Condition::Body(part.to_owned()))).ok_or_else(expected);
        }
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        let field = match name {
            "exchange" => Field::Exchange,
            "routing_key" => Field::RoutingKey,
            "key" => Field::Key,
            _ => match (name.strip_prefix("headers."), named().find(|known| known.name() == name)) {
                (Some(key), _) if !key.is_empty() => Field::Header(key.to_owned()),
                (_, Some(property)) => Field::Property(property),
                _ => {
                    let known = named().map(Property::name).collect::<Vec<_>>().join(", ");
                    return Err(format!(
                        "filter: expected exchange, routing_key, headers.KEY, {SELECTOR}, {BODY} or one of key, \
                         {known}, got {name:?}"
                    ));
                }
            },
        };
        Ok(filter(Condition::Field(field, value)))
    }

    /// Whether a message matches. One whose header cannot be read does not.
    pub fn matches(&self, record: &Record<'_>) -> bool {
        let (field, wanted) = match &self.condition {
            Condition::Field(field, wanted) => (field, wanted),
            Condition::Selector(selector) => {
                return HeaderView::parse(record.header()).is_ok_and(|header| selector.matches(header));
            }
            Condition::Body(part) => return memmem::find(record.body(), part.as_bytes()).is_some(),
        };
        let (exchange, key) = record.exchange_and_key();
        let found = match field {
            Field::Exchange => Some(text(exchange)),
            Field::RoutingKey => Some(text(key)),
            Field::Key => record_key(record).or_else(|| Some(text(key))),
            Field::Property(name) => HeaderView::parse(record.header()).ok().and_then(|h| property(h, *name)),
            Field::Header(name) => HeaderView::parse(record.header()).ok().and_then(|h| header(h, name)),
        };
        match (found, wanted) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(found), Some(wanted)) => found == *wanted,
        }
    }
}

/// Returns the key of a Kafka record as text.
pub fn record_key(record: &Record<'_>) -> Option<String> {
    header(HeaderView::parse(record.header()).ok()?, KEY_HEADER)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Properties that can be named: all that have a single value.
fn named() -> impl Iterator<Item = Property> {
    Property::ALL.into_iter().filter(|property| *property != Property::Headers)
}

fn property(header: HeaderView<'_>, property: Property) -> Option<String> {
    match header.property(property)? {
        PropertyValue::Text(bytes) => Some(text(bytes)),
        PropertyValue::Number(number) => Some(number.to_string()),
        PropertyValue::Table(_) => None,
    }
}

fn header(header: HeaderView<'_>, key: &str) -> Option<String> {
    let value = FieldValue::from_raw_value(header.headers()?.get(key.as_bytes())?).ok()?;
    Some(match &value {
        FieldValue::LongStr(bytes) => text(bytes),
        FieldValue::Bool(yes) => yes.to_string(),
        FieldValue::F32(number) => number.to_string(),
        FieldValue::F64(number) => number.to_string(),
        FieldValue::Timestamp(seconds) => seconds.to_string(),
        other => other.as_int().map(|number| number.to_string()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldTable;
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_model::message::props::Properties;

    use crate::actions::messages::filter::*;

    fn matches(filter: &str) -> bool {
        let headers = FieldTable(vec![
            ("tenant".to_owned(), FieldValue::string("a=b")),
            ("retries".to_owned(), FieldValue::I32(3)),
            ("urgent".to_owned(), FieldValue::Bool(true)),
        ]);
        let properties = Properties {
            headers: Some(headers),
            priority: Some(7),
            message_id: Some("m1".to_owned()),
            ..Properties::default()
        };
        let mut header = Vec::new();
        properties.encode(0, &mut header);
        let mut builder = ChunkBuilder::default();
        builder.push(0, 0, b"\x04logs\x05a.b.c", &header, b"\xff {\"customer\": \"acme\"}");
        let chunk = builder.finish();
        MessageFilter::parse(filter).unwrap().matches(&chunk.record_at(0).unwrap())
    }

    #[test]
    fn filters_compare_fields_as_text() {
        for yes in [
            "exchange=logs",
            "routing_key=a.b.c",
            "key=a.b.c",
            "headers.tenant=a=b",
            "headers.retries=3",
            "headers.urgent=true",
            "headers.urgent",
            "priority=7",
            "message_id=m1",
            "sql:tenant LIKE 'a=_' AND retries > 2 AND properties.priority = 7",
            "body:\"customer\": \"acme",
        ] {
            assert!(matches(yes), "{yes}");
        }
        for no in [
            "exchange=log",
            "headers.retries=03",
            "headers.nosuch",
            "message_id=m",
            "app_id",
            "type=",
            "sql:retries > 3",
            "body:Acme",
            "body:tenant",
        ] {
            assert!(!matches(no), "{no}");
        }
    }

    #[test]
    fn unknown_fields_are_refused() {
        let error = MessageFilter::parse("sql:retries >").unwrap_err();
        assert_eq!(error, "filter: sql: expected a name, a literal or (, got the end at byte 9");
        assert_eq!(
            MessageFilter::parse("body:").unwrap_err(),
            "filter: expected a text after body:, got none"
        );
        for bad in ["nosuch=1", "headers.=1", "", "=x"] {
            let text = MessageFilter::parse(bad).unwrap_err();
            assert!(
                text.starts_with(
                    "filter: expected exchange, routing_key, headers.KEY, sql:, body: or one of"
                ),
                "{text}"
            );
        }
    }
}
