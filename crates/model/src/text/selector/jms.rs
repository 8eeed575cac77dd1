//! What only the selectors of consumers have: JMS's own names, and its rules where those of bindings differ.
//!
//! Bindings are stored, and must select tomorrow what they select today. So they keep their rules, and `JMSType` in a
//! binding stays the name of a header.

use super::value::{self, Value};
use super::{Operator, Scope, Stored, amqp_sql};
use crate::message::headers::group;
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
    /// Those of the SQL filters of AMQP 1.0.
    AmqpSql,
}

/// A header field of JMS, or a property of AMQP 1.0, that a selector may name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Field {
    AppId,
    CorrelationId,
    DeliveryCount,
    DeliveryMode,
    DeliveryTime,
    Destination,
    Expiration,
    GroupId,
    GroupSeq,
    JmsReplyTo,
    MessageId,
    Priority,
    Redelivered,
    Timestamp,
    Type,
    UserId,
    AbsoluteExpiryTime,
    AmqpGroupId,
    CreationTime,
    GroupSequence,
    ReplyTo,
    ReplyToGroupId,
    To,
}

impl Field {
    const ALL: [Self; 23] = [
        Self::AppId,
        Self::CorrelationId,
        Self::DeliveryCount,
        Self::DeliveryMode,
        Self::DeliveryTime,
        Self::Destination,
        Self::Expiration,
        Self::GroupId,
        Self::GroupSeq,
        Self::JmsReplyTo,
        Self::MessageId,
        Self::Priority,
        Self::Redelivered,
        Self::Timestamp,
        Self::Type,
        Self::UserId,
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
            Self::AppId => "JMSXAppID",
            Self::CorrelationId => "JMSCorrelationID",
            Self::DeliveryCount => "JMSXDeliveryCount",
            Self::DeliveryMode => "JMSDeliveryMode",
            Self::DeliveryTime => "JMSDeliveryTime",
            Self::Destination => "JMSDestination",
            Self::Expiration => "JMSExpiration",
            Self::GroupId => "JMSXGroupID",
            Self::GroupSeq => "JMSXGroupSeq",
            Self::JmsReplyTo => "JMSReplyTo",
            Self::MessageId => "JMSMessageID",
            Self::Priority => "JMSPriority",
            Self::Redelivered => "JMSRedelivered",
            Self::Timestamp => "JMSTimestamp",
            Self::Type => "JMSType",
            Self::UserId => "JMSXUserID",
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
        let header = scope.header;
        let of_section = |name| Value::of_entry(section::more_properties(header), name, scope);
        let of_seconds = |seconds: u64| Value::of_number(seconds.saturating_mul(1000));
        let created_ms = || {
            of_section(more::CREATION_TIME).or_else(|| header.timestamp().map_or(Value::Unknown, of_seconds))
        };
        let of_stored = |read: fn(Stored<'a>) -> Value<'a>| scope.stored().map_or(Value::Unknown, read);
        let named = |name| Value::of_header(scope, name);
        let property = |property| Value::of_property(header, property);
        let own = match named(self.name()) {
            // STOMP's headers are all texts.
            text @ Value::Text(_) if self == Self::GroupSeq => Dialect::JmsConverting.number(text),
            other => other,
        };
        // The headers with `x-` have what the properties cannot hold of an AMQP 1.0 message.
        own.or_else(|| match self {
            // The property also gets the group of a message of AMQP 1.0.
            Self::AppId if property(Property::AppId) == named("x-message-group") => Value::Unknown,
            Self::AppId => property(Property::AppId),
            Self::CorrelationId => property(Property::CorrelationId).or_else(|| named("x-correlation-id")),
            Self::DeliveryCount => of_stored(|it| Value::Int(i64::from(it.failures) + 1)),
            Self::DeliveryMode if header.delivery_mode() == Some(2) => Value::Text(b"PERSISTENT"),
            Self::DeliveryMode => Value::Text(b"NON_PERSISTENT"),
            Self::DeliveryTime => named("x-opt-delivery-time").or_else(|| Self::Timestamp.value(scope)),
            Self::Destination => {
                of_section(more::TO).or_else(|| of_stored(|it| Value::Text(it.record.exchange_and_key().1)))
            }
            Self::Expiration => of_section(more::ABSOLUTE_EXPIRY_TIME).or_else(|| expiration(scope)),
            Self::GroupId => named("x-message-group"),
            Self::GroupSeq => Value::Int(group::sequence(header).unwrap_or(0).into()),
            Self::JmsReplyTo => of_section(more::REPLY_TO).or_else(|| property(Property::ReplyTo)),
            Self::MessageId => property(Property::MessageId).or_else(|| named("x-message-id")),
            Self::Priority => property(Property::Priority).or_else(|| Value::Int(DEFAULT_PRIORITY)),
            Self::Redelivered => of_stored(|it| Value::Bool(it.failures > 0)),
            Self::Timestamp => created_ms().or_else(|| Value::Int(0)),
            // That is how the broker marks a body such as a map.
            Self::Type if header.message_type() == Some(b"amqp-1.0") => Value::Unknown,
            Self::Type => property(Property::Type),
            Self::UserId => property(Property::UserId),
            Self::AbsoluteExpiryTime => of_section(more::ABSOLUTE_EXPIRY_TIME),
            Self::AmqpGroupId => named("x-message-group").or_else(|| property(Property::AppId)),
            Self::CreationTime => created_ms(),
            Self::GroupSequence => of_section(more::GROUP_SEQUENCE),
            Self::ReplyTo => of_section(more::REPLY_TO).or_else(|| reply_address(scope)),
            Self::ReplyToGroupId => of_section(more::REPLY_TO_GROUP_ID),
            Self::To => of_section(more::TO),
        })
    }
}

/// Returns when a message's time to live ends, or 0. A client of STOMP may have named that time itself.
fn expiration<'a>(scope: &Scope<'a>) -> Value<'a> {
    let number = |text| Dialect::JmsConverting.number(text);
    let Value::Int(ttl_ms) = number(Value::of_property(scope.header, Property::Expiration)) else {
        return Value::Int(0);
    };
    let end = |it: Stored<'_>| Value::of_number(it.record.received_ms().saturating_add_signed(ttl_ms));
    number(Value::of_header(scope, "expires")).or_else(|| scope.stored().map_or(Value::Unknown, end))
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
        if self == Self::AmqpSql {
            return amqp_sql::binary(operator, left, right);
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
            | (left @ Value::Text(_), right @ Value::Text(_)) => value::binary(operator, left, right),
            (left, right) if left.as_f64().and(right.as_f64()).is_some() => {
                value::binary(operator, left, right)
            }
            // Any comparison of unlike types is false, also `<>`.
            _ => Value::Bool(false),
        }
    }

    /// Converts a text to the type of the value that it is compared with, where that is possible and wanted.
    pub(super) fn like<'a>(self, it: Value<'a>, other: Value<'_>) -> Value<'a> {
        match other {
            Value::Int(_) | Value::Float(_) | Value::Single(_) => self.number(it),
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
    fn floats_and_decimals_equal_their_literals() {
        let headers = [("f", FieldValue::F32(1.1)), ("d", FieldValue::Decimal { scale: 2, value: 110 })];
        let headers = Some(FieldTable(headers.map(|(name, value)| (name.to_owned(), value)).to_vec()));
        let message = Properties { headers, ..Properties::default() };
        for text in ["f = 1.1", "1.1f = f", "f <= 1.1", "-f = -1.1", "f IN (1.1)", "d = 1.1", "d = f"] {
            assert_eq!(truth(Dialect::Jms, &message, text), Some(true), "{text}");
            assert_eq!(truth(Dialect::Binding, &message, text), Some(false), "{text}");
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
