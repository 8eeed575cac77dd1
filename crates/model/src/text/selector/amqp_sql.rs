//! The rules of AMQP 1.0's SQL filters, as RabbitMQ has them, where they differ from those of JMS.
//!
//! A consumer's selector marks such a filter as `AMQP_SQL(condition)`, so one text can combine both kinds.

use super::value::{self, Value};
use super::{Expression, Field, Operator, Scope, amqp_values};

/// The word that marks a condition as an SQL filter.
pub const AMQP_SQL: &str = "AMQP_SQL";

/// As seconds since 1970 these are the years 1973 to 5138. As milliseconds they end in 1973.
const SECONDS: std::ops::Range<i64> = 100_000_000..100_000_000_000;

/// The source of `UTC()`: milliseconds since 1970. Selectors are equal whatever their clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock(pub(super) Option<fn() -> u64>);

impl PartialEq for Clock {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Computes or compares two known values.
pub(super) fn binary<'a>(operator: Operator, left: Value<'a>, right: Value<'a>) -> Value<'a> {
    match value::binary(operator, left, right) {
        _ if operator == Operator::Divide && right.as_f64() == Some(0.0) => Value::Unknown,
        // Values of different types have no order.
        Value::Unknown if !operator.computes() => Value::Bool(false),
        result => result,
    }
}

impl Expression {
    /// Returns the value of a name as a client of AMQP 1.0 sees it, given its value in the content header.
    pub(super) fn exact<'a>(&self, converted: Value<'a>, scope: &Scope<'a>) -> Value<'a> {
        let exact = match self {
            Self::Header(name) => amqp_values::application_property(name, scope),
            Self::Field(Field::MessageId) => amqp_values::id(amqp_values::MESSAGE_ID, scope),
            Self::Field(Field::CorrelationId) => amqp_values::id(amqp_values::CORRELATION_ID, scope),
            _ => None,
        };
        exact.unwrap_or(converted)
    }

    /// Returns the converted value of a name in place of the `exact` one, if `other` is evidently written in that form:
    /// a time in seconds, or a number or a UUID as text. Filters for releases up to 0.4 are written so.
    pub(super) fn in_form_of<'a>(&self, exact: Value<'a>, other: Value<'a>, scope: &Scope<'a>) -> Value<'a> {
        let is_converted = match (exact, other) {
            (Value::Int(ms), Value::Int(seconds)) => ms >= SECONDS.end && SECONDS.contains(&seconds),
            (Value::Int(_) | Value::Float(_), Value::Text(_)) => true,
            (Value::Text(bytes), Value::Text(text)) => bytes.len() == 16 && text.len() != 16,
            _ => false,
        };
        if is_converted { self.converted(scope).unwrap_or(exact) } else { exact }
    }

    /// Returns the value that a header or a field has in the content header; none for other expressions.
    pub(super) fn converted<'a>(&self, scope: &Scope<'a>) -> Option<Value<'a>> {
        match self {
            Self::Header(name) => Some(Value::of_header(scope, name)),
            Self::Field(field) => Some(field.value(scope)),
            _ => None,
        }
    }
}
