//! What only the selectors of consumers have: JMS's own names, and its rules where those of bindings differ.
//!
//! Bindings are stored, and must select tomorrow what they select today. So they keep their rules, and `JMSType` in a
//! binding stays the name of a header.

use super::value::{self, Value};
use super::{Operator, Scope};
use crate::field::raw_table::RawTable;
use crate::message::props::Property;
use crate::message::reply_to::ReplyTo;
use crate::message::section::{self, more};
use crate::text::percent;

/// The priority of a message without one.
const DEFAULT_PRIORITY: i64 = 4;

/// Bytes of a text that is read as a number.
const NUMBER_BYTES_MAX: usize = 64;

/// The rules by which a selector is read and computed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// Those of bindings and of operators' filters.
    Binding,
    /// Those of JMS.
    Jms,
    /// Those of JMS, but a text is read as a number or a truth value where one is needed. For protocols whose headers
    /// are all texts.
    JmsConverting,
}

/// A header field of JMS, or a property of AMQP 1.0, that a selector may name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Field {
    CorrelationId,
    DeliveryMode,
    GroupId,
    MessageId,
    Priority,
    Timestamp,
    Type,
    AbsoluteExpiryTime,
    AmqpGroupId,
    CreationTime,
    GroupSequence,
    ReplyTo,
    ReplyToGroupId,
    To,
}

impl Field {
    const ALL: [Self; 14] = [
        Self::CorrelationId,
        Self::DeliveryMode,
        Self::GroupId,
        Self::MessageId,
        Self::Priority,
        Self::Timestamp,
        Self::Type,
        Self::AbsoluteExpiryTime,
        Self::AmqpGroupId,
        Self::CreationTime,
        Self::GroupSequence,
        Self::ReplyTo,
        Self::ReplyToGroupId,
        Self::To,
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|field| field.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::CorrelationId => "JMSCorrelationID",
            Self::DeliveryMode => "JMSDeliveryMode",
            Self::GroupId => "JMSXGroupID",
            Self::MessageId => "JMSMessageID",
            Self::Priority => "JMSPriority",
            Self::Timestamp => "JMSTimestamp",
            Self::Type => "JMSType",
            Self::AbsoluteExpiryTime => "amqp.absolute_expiry_time",
            Self::AmqpGroupId => "amqp.group_id",
            Self::CreationTime => "amqp.creation_time",
            Self::GroupSequence => "amqp.group_sequence",
            Self::ReplyTo => "amqp.reply_to",
            Self::ReplyToGroupId => "amqp.reply_to_group_id",
            Self::To => "amqp.to",
        }
    }

    /// Returns its value in a message. A header of its name comes first: RabbitMQ's JMS client sends the fields so.
    pub(super) fn value<'a>(self, scope: &Scope<'a>) -> Value<'a> {
        let Scope { header, steps, .. } = *scope;
        let of_section = |name| {
            let entries = section::fields(header).find(|(tag, _)| *tag == section::MORE_PROPERTIES);
            Value::of_entry(entries.map(|(_, entries)| RawTable::from_entries(entries)), name, steps)
        };
        let created_ms = || header.timestamp().map(|seconds| Value::of_number(seconds.saturating_mul(1000)));
        let named = |name| Value::of_header(header, name, steps);
        let property = |property| Value::of_property(header, property);
        // The headers with `x-` have what the properties cannot hold of an AMQP 1.0 message.
        named(self.name()).or_else(|| match self {
            Self::CorrelationId => property(Property::CorrelationId).or_else(|| named("x-correlation-id")),
            Self::DeliveryMode if header.delivery_mode() == Some(2) => Value::Text(b"PERSISTENT"),
            Self::DeliveryMode => Value::Text(b"NON_PERSISTENT"),
            Self::GroupId => named("x-message-group"),
            Self::MessageId => property(Property::MessageId).or_else(|| named("x-message-id")),
            Self::Priority => property(Property::Priority).or_else(|| Value::Int(DEFAULT_PRIORITY)),
            Self::Timestamp => created_ms().unwrap_or(Value::Int(0)),
            Self::Type => property(Property::Type),
            Self::AbsoluteExpiryTime => of_section(more::ABSOLUTE_EXPIRY_TIME),
            Self::AmqpGroupId => named("x-message-group").or_else(|| property(Property::AppId)),
            Self::CreationTime => {
                of_section(more::CREATION_TIME).or_else(|| created_ms().unwrap_or(Value::Unknown))
            }
            Self::GroupSequence => of_section(more::GROUP_SEQUENCE),
            Self::ReplyTo => of_section(more::REPLY_TO).or_else(|| reply_address(scope)),
            Self::ReplyToGroupId => of_section(more::REPLY_TO_GROUP_ID),
            Self::To => of_section(more::TO),
        })
    }
}

/// Returns the property `reply_to` as consumers of AMQP 1.0 get it.
fn reply_address<'a>(scope: &Scope<'a>) -> Value<'a> {
    let Some(ReplyTo { exchange, key }) = ReplyTo::of(scope.header) else { return Value::Unknown };
    let address = scope.reply_address.get_or_init(|| {
        let mut address = String::from(if exchange.is_empty() { "/queues" } else { "/exchanges" });
        for name in [exchange, key].iter().filter(|name| !name.is_empty()) {
            address.extend(["/", &percent::encode(name)]);
        }
        address
    });
    Value::Text(address.as_bytes())
}

impl Dialect {
    /// Computes or compares.
    pub(super) fn binary<'a>(self, operator: Operator, left: Value<'a>, right: Value<'a>) -> Value<'a> {
        if self == Self::Binding || left == Value::Unknown || right == Value::Unknown {
            return value::binary(operator, left, right);
        }
        if operator.computes() {
            return match (operator, self.number(left), self.number(right)) {
                // As in Java: 7 / 2 is 3.
                (Operator::Divide, Value::Int(left), Value::Int(right)) => {
                    left.checked_div(right).map_or(Value::Unknown, Value::Int)
                }
                (_, left, right) => value::binary(operator, left, right),
            };
        }
        match (self.like(left, right), self.like(right, left)) {
            (left @ Value::Bool(_), right @ Value::Bool(_))
            | (left @ Value::Text(_), right @ Value::Text(_))
            | (left @ (Value::Int(_) | Value::Float(_)), right @ (Value::Int(_) | Value::Float(_))) => {
                value::binary(operator, left, right)
            }
            // Any comparison of unlike types is false, also `<>`.
            _ => Value::Bool(false),
        }
    }

    /// Converts a text to the type of the value that it is compared with, where that is possible and wanted.
    pub(super) fn like<'a>(self, it: Value<'a>, other: Value<'_>) -> Value<'a> {
        match other {
            Value::Int(_) | Value::Float(_) => self.number(it),
            Value::Bool(_) => self.truth(it),
            _ => it,
        }
    }

    /// Converts a text to a number, where that is possible and wanted.
    pub(super) fn number(self, it: Value<'_>) -> Value<'_> {
        let (Self::JmsConverting, Value::Text(text)) = (self, it) else { return it };
        let text = Some(text).filter(|text| text.len() <= NUMBER_BYTES_MAX);
        let Some(text) = text.and_then(|text| str::from_utf8(text).ok()) else { return it };
        let fraction = || text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float);
        text.parse().ok().map(Value::Int).or_else(fraction).unwrap_or(it)
    }

    /// Converts a text to a truth value, where that is possible and wanted.
    pub(super) fn truth(self, it: Value<'_>) -> Value<'_> {
        match (self, it) {
            (Self::JmsConverting, Value::Text(text)) if text.eq_ignore_ascii_case(b"true") => {
                Value::Bool(true)
            }
            (Self::JmsConverting, Value::Text(text)) if text.eq_ignore_ascii_case(b"false") => {
                Value::Bool(false)
            }
            _ => it,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{FieldTable, FieldValue};
    use crate::message::props::{HeaderView, Properties};
    use crate::text::selector::Selector;

    fn message() -> Properties {
        let headers = [
            ("n", FieldValue::I32(7)),
            ("text", FieldValue::string("7")),
            ("price", FieldValue::string("2.5")),
            ("flag", FieldValue::string("true")),
            ("word", FieldValue::string("seven")),
            ("x-odd \"name\"", FieldValue::I32(1)),
        ];
        Properties {
            headers: Some(FieldTable(headers.map(|(name, value)| (name.to_owned(), value)).to_vec())),
            delivery_mode: Some(2),
            priority: Some(9),
            correlation_id: Some("c".to_owned()),
            message_id: Some("ID:m".to_owned()),
            timestamp: Some(12),
            message_type: Some("car".to_owned()),
            ..Properties::default()
        }
    }

    /// The truth value of a condition; none if it is unknown.
    fn truth(dialect: Dialect, properties: &Properties, text: &str) -> Option<bool> {
        let mut header = Vec::new();
        properties.encode(0, &mut header);
        let header = HeaderView::parse(&header).unwrap();
        let matches = |text: &str| Selector::parse_as(text, dialect).unwrap().matches(header);
        [true, false].into_iter().find(|&it| matches(&format!("{}({text})", if it { "" } else { "NOT " })))
    }

    #[test]
    fn names_of_jms_are_properties_and_stay_headers_in_bindings() {
        for text in [
            "JMSCorrelationID = 'c'",
            "JMSMessageID = 'ID:m'",
            "JMSPriority = 9",
            "JMSType = 'car'",
            "JMSTimestamp = 12000",
            "JMSDeliveryMode = 'PERSISTENT'",
        ] {
            assert_eq!(truth(Dialect::Jms, &message(), text), Some(true), "{text}");
            assert_eq!(truth(Dialect::Binding, &message(), text), None, "{text}");
        }
        let defaults = "JMSPriority = 4 AND JMSTimestamp = 0 AND JMSDeliveryMode = 'NON_PERSISTENT' \
                        AND JMSType IS NULL AND JMSMessageID IS NULL AND JMSCorrelationID IS NULL";
        assert_eq!(truth(Dialect::Jms, &Properties::default(), defaults), Some(true));
        let headers = Some(FieldTable(vec![("JMSTimestamp".to_owned(), FieldValue::I64(12_345))]));
        assert_eq!(
            truth(Dialect::Jms, &Properties { headers, ..message() }, "JMSTimestamp = 12345"),
            Some(true)
        );
    }

    #[test]
    fn dialects_differ_in_types_division_and_octal_numbers_only() {
        let (yes, no) = (Some(true), Some(false));
        for (text, expected) in [
            ("text > 5", [None, no, yes]),
            ("text <> 7", [yes, no, no]),
            ("word <> 7", [yes, no, no]),
            ("text = '7'", [yes, yes, yes]),
            ("text IN (6, 7)", [no, no, yes]),
            ("text BETWEEN 5 AND 10", [None, None, yes]),
            ("-text * price = -17.5", [None, None, yes]),
            ("flag = TRUE", [no, no, yes]),
            ("flag", [None, None, yes]),
            ("n / 2 = 3", [no, yes, yes]),
            ("n / 2.0 = 3.5", [yes, yes, yes]),
            ("n / 0 > 1", [yes, None, None]),
            ("n + 1 = 010", [no, yes, yes]),
            ("missing = 1 OR n = 7", [yes, yes, yes]),
            ("missing = 1 AND n = 7", [None, None, None]),
            ("missing = 1 AND n = 8", [no, no, no]),
            ("missing NOT IN ('a')", [None, None, None]),
            ("missing NOT LIKE 'a'", [None, None, None]),
            ("n NOT BETWEEN missing AND 5", [yes, yes, yes]),
            ("word LIKE 's_v!_%' ESCAPE '!'", [no, no, no]),
        ] {
            let dialects = [Dialect::Binding, Dialect::Jms, Dialect::JmsConverting];
            assert_eq!(dialects.map(|dialect| truth(dialect, &message(), text)), expected, "{text}");
        }
    }

    #[test]
    fn bytes_can_be_written_in_hexadecimal() {
        assert_eq!(truth(Dialect::Jms, &message(), "JMSType = X'636172' AND word <> x''"), Some(true));
        assert!(Selector::parse("word = X'63'").is_err());
        for text in ["word = X'6'", "word = X'+1'", "word = X'\u{e4}'", "word = X'63"] {
            assert!(Selector::parse_as(text, Dialect::Jms).is_err(), "{text}");
        }
    }

    #[test]
    fn any_header_can_be_named_in_double_quotes() {
        assert_eq!(truth(Dialect::Jms, &message(), r#""x-odd ""name""" = 1"#), Some(true));
        assert!(Selector::parse(r#""n" = 7"#).is_err());
    }

    #[test]
    fn selector_that_is_no_condition_is_refused() {
        for (text, problem) in [
            ("n + 1", "expected a condition, got a number or a text at byte 0"),
            ("n = 1 AND 'a'", "expected a condition, got a number or a text at byte 10"),
            ("5 OR n = 1", "expected a condition, got a number or a text at byte 0"),
            ("NOT -n", "expected a condition, got a number or a text at byte 4"),
            ("\"n = 1", "expected a quote at the end of a name, got the end at byte 6"),
            ("n = 09", "expected a number, got \"09\" at byte 4"),
        ] {
            assert_eq!(Selector::parse_as(text, Dialect::Jms).unwrap_err().to_string(), problem);
        }
    }
}
