//! Values of selectors, and operations on them.

use std::cmp::Ordering;

use super::{Dialect, Operator, Scope};
use crate::field::raw_table::{RawTable, RawValue};
use crate::message::props::named::PropertyValue;
use crate::message::props::{HeaderView, Property};

/// A value, borrowed from a message or a selector.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Value<'a> {
    /// It is missing or cannot be computed.
    Unknown,
    /// A truth value.
    Bool(bool),
    /// A whole number.
    Int(i64),
    /// A number.
    Float(f64),
    /// A number of 32 bits. It is compared at that precision, so the float 1.1 equals the literal 1.1.
    Single(f32),
    /// A text.
    Text(&'a [u8]),
    /// An existing value that equals no other: a table, an array, in bindings a decimal number.
    Other,
}

impl<'a> Value<'a> {
    /// A message's header.
    pub(super) fn of_header(scope: &Scope<'a>, name: &str) -> Self {
        Self::of_entry(scope.header.headers(), name, scope)
    }

    /// An entry of a table.
    pub(super) fn of_entry(table: Option<RawTable<'a>>, name: &str, scope: &Scope<'a>) -> Self {
        let (steps, is_jms) = (scope.steps, scope.dialect != Dialect::Binding);
        let mut headers = table.into_iter().flat_map(|headers| headers.iter());
        let found = headers.find_map(|(known, value)| {
            // The search ends when no steps are left.
            (!steps.take(1) || known == name.as_bytes()).then_some(value)
        });
        let Some(found) = found.filter(|_| !steps.are_used_up()) else { return Self::Unknown };
        match found {
            RawValue::Bool(it) => Self::Bool(it),
            RawValue::I8(it) => Self::Int(it.into()),
            RawValue::U8(it) => Self::Int(it.into()),
            RawValue::I16(it) => Self::Int(it.into()),
            RawValue::U16(it) => Self::Int(it.into()),
            RawValue::I32(it) => Self::Int(it.into()),
            RawValue::U32(it) => Self::Int(it.into()),
            RawValue::I64(it) => Self::Int(it),
            RawValue::F32(it) if is_jms => Self::Single(it),
            RawValue::F32(it) => Self::Float(it.into()),
            RawValue::F64(it) => Self::Float(it),
            RawValue::Timestamp(it) => Self::of_number(it),
            RawValue::LongStr(it) | RawValue::Bytes(it) => Self::Text(it),
            RawValue::Void => Self::Unknown,
            RawValue::Decimal { scale, value } if is_jms => {
                Self::Float(f64::from(value) / 10f64.powi(scale.into()))
            }
            RawValue::Decimal { .. } | RawValue::Array(_) | RawValue::Table(_) => Self::Other,
        }
    }

    /// A message's property.
    pub(super) fn of_property(header: HeaderView<'a>, property: Property) -> Self {
        match header.property(property) {
            None => Self::Unknown,
            Some(PropertyValue::Text(it)) => Self::Text(it),
            Some(PropertyValue::Number(it)) => Self::of_number(it),
            Some(PropertyValue::Table(_)) => Self::Other,
        }
    }

    /// Returns it, or another value if it is unknown.
    pub(super) fn or_else(self, other: impl FnOnce() -> Self) -> Self {
        if self == Self::Unknown { other() } else { self }
    }

    pub(super) fn of_number(it: u64) -> Self {
        i64::try_from(it).map_or(Self::Float(it as f64), Self::Int)
    }

    /// Returns the number with the other sign.
    pub(super) fn negated(self) -> Self {
        match self {
            Self::Int(it) => it.checked_neg().map_or(Self::Float(-(it as f64)), Self::Int),
            Self::Float(it) => Self::Float(-it),
            Self::Single(it) => Self::Single(-it),
            _ => Self::Unknown,
        }
    }

    pub(super) fn as_f64(self) -> Option<f64> {
        match self {
            Self::Int(it) => Some(it as f64),
            Self::Float(it) => Some(it),
            Self::Single(it) => Some(it.into()),
            _ => None,
        }
    }
}

/// Returns whether two values are the same: numbers by value, and things of different kinds never.
pub(super) fn equal(left: Value<'_>, right: Value<'_>) -> bool {
    match (left, right) {
        (Value::Unknown | Value::Other, _) | (_, Value::Unknown | Value::Other) => false,
        (Value::Int(left), Value::Int(right)) => left == right,
        (left, right) => match (left.as_f64(), right.as_f64()) {
            (Some(_), Some(_)) => compare(left, right) == Some(Ordering::Equal),
            _ => left == right,
        },
    }
}

/// Computes or compares. The result is unknown if a side is, or if the operation does not fit their types.
pub(super) fn binary<'a>(operator: Operator, left: Value<'a>, right: Value<'a>) -> Value<'a> {
    if left == Value::Unknown || right == Value::Unknown {
        return Value::Unknown;
    }
    let ordered =
        |is: fn(Ordering) -> bool| compare(left, right).map_or(Value::Unknown, |it| Value::Bool(is(it)));
    match operator {
        Operator::Equal => Value::Bool(equal(left, right)),
        Operator::NotEqual => Value::Bool(!equal(left, right)),
        Operator::Less => ordered(Ordering::is_lt),
        Operator::LessOrEqual => ordered(Ordering::is_le),
        Operator::Greater => ordered(Ordering::is_gt),
        Operator::GreaterOrEqual => ordered(Ordering::is_ge),
        Operator::Add => compute(left, right, i64::checked_add, |a, b| a + b),
        Operator::Subtract => compute(left, right, i64::checked_sub, |a, b| a - b),
        Operator::Multiply => compute(left, right, i64::checked_mul, |a, b| a * b),
        // Whole numbers, too: 7 / 2 is 3.5.
        Operator::Divide => compute(left, right, |_, _| None, |a, b| a / b),
        Operator::Remainder => match (left, right) {
            (Value::Int(left), Value::Int(right)) if right != 0 => Value::Int(left.wrapping_rem(right)),
            _ => Value::Unknown,
        },
    }
}

/// Returns the order of two numbers or two texts.
fn compare(left: Value<'_>, right: Value<'_>) -> Option<Ordering> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => Some(left.cmp(&right)),
        (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        (Value::Single(left), right) => left.partial_cmp(&(right.as_f64()? as f32)),
        (left, Value::Single(right)) => (left.as_f64()? as f32).partial_cmp(&right),
        (left, right) => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

/// A whole number where both are and the result is one, else a number.
fn compute<'a>(
    left: Value<'a>,
    right: Value<'a>,
    whole: fn(i64, i64) -> Option<i64>,
    number: fn(f64, f64) -> f64,
) -> Value<'a> {
    if let (Value::Int(left), Value::Int(right)) = (left, right)
        && let Some(result) = whole(left, right)
    {
        return Value::Int(result);
    }
    match (left.as_f64(), right.as_f64()) {
        (Some(left), Some(right)) => Value::Float(number(left, right)),
        _ => Value::Unknown,
    }
}
