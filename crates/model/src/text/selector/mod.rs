//! Message selectors: conditions on a message's headers and properties, as JMS has them.
//!
//! ```text
//! tenant = 'acme' AND (retries > 3 OR region IN ('eu', 'us')) AND note NOT LIKE 'draft!_%' ESCAPE '!'
//! ```
//!
//! There are two ways to write one, [`Selector::parse`] and, as RabbitMQ's JMS client sends them,
//! [`Selector::parse_term`]; both give the same expression. Names are those of headers; `properties.NAME` is one of the
//! message's own properties, such as `properties.priority`. A missing value is unknown, and so is a result that cannot
//! be computed or compared; AND, OR and NOT have three truth values. A message is selected when the whole condition is
//! true. The selectors of consumers follow JMS more closely than those of bindings: see [`Dialect`].

mod amqp_sql;
mod amqp_values;
mod jms;
mod like;
mod spellings;
mod sql;
mod steps;
mod term;
mod value;

use std::cell::{Cell, OnceCell};

use crate::message::props::{HeaderView, Property};
use crate::message::record::Record;

pub use amqp_sql::AMQP_SQL;
use amqp_sql::Clock;
pub use jms::Dialect;
use jms::Field;
use like::Pattern;
pub use steps::Steps;
pub use value::Value;

/// Bytes of a selector.
pub const TEXT_MAX: usize = 8 << 10;
/// How deep parentheses, NOT, signs and terms may be nested.
pub const DEPTH_MAX: usize = 64;
/// The prefix of a property's name.
const PROPERTIES: &str = "properties.";
/// Begins a selector that reads texts as numbers, as in ActiveMQ.
const CONVERTING: &str = "convert_string_expressions:";

/// A condition on a message's headers and properties.
#[derive(Clone, PartialEq, Debug)]
pub struct Selector(Expression, Dialect, Clock);

/// Why a text is no selector: the expected and the actual text, and the position.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected {expected}, got {got} at byte {at}")]
pub struct InvalidSelector {
    expected: String,
    got: String,
    at: usize,
}

#[derive(Clone, PartialEq, Debug)]
enum Expression {
    Literal(Literal),
    /// A header.
    Header(String),
    /// A property.
    Property(Property),
    /// A header field of JMS.
    Field(Field),
    /// All of them; at least two.
    And(Vec<Expression>),
    /// Any of them; at least two.
    Or(Vec<Expression>),
    Not(Box<Expression>),
    Negate(Box<Expression>),
    Binary(Operator, Box<Expression>, Box<Expression>),
    Between(Box<[Expression; 3]>),
    In(Box<Expression>, Vec<Expression>),
    Like(Box<Expression>, Pattern),
    IsNull(Box<Expression>),
    /// A condition that follows [`Dialect::AmqpSql`].
    AmqpSql(Box<Expression>),
    /// `UTC()`
    Now,
}

#[derive(Clone, PartialEq, Debug)]
enum Literal {
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Operator {
    /// Whether its result is a number.
    fn computes(self) -> bool {
        matches!(self, Self::Add | Self::Subtract | Self::Multiply | Self::Divide | Self::Remainder)
    }
}

/// A message, and how it is compared with a selector.
struct Scope<'a> {
    header: HeaderView<'a>,
    steps: &'a Steps,
    dialect: Dialect,
    /// Made when a selector asks for it.
    reply_address: &'a OnceCell<String>,
    /// None before the message is in a queue.
    stored: Option<Stored<'a>>,
    clock: Clock,
    /// Whether the selector has asked in vain for the time, or for what a queue knows.
    is_early: &'a Cell<bool>,
}

/// What a queue knows about a message.
#[derive(Clone, Copy)]
struct Stored<'a> {
    record: Record<'a>,
    /// How many of its deliveries have failed.
    failures: u32,
}

impl<'a> Scope<'a> {
    fn stored(&self) -> Option<Stored<'a>> {
        self.needed(self.stored)
    }

    fn needed<T>(&self, fact: Option<T>) -> Option<T> {
        self.is_early.set(self.is_early.get() || fact.is_none());
        fact
    }
}

impl Selector {
    /// Reads a selector as JMS defines it: an SQL-92 condition.
    ///
    /// # Errors
    /// When it is none, is longer than [`TEXT_MAX`], or nests deeper than [`DEPTH_MAX`].
    pub fn parse(text: &str) -> Result<Self, InvalidSelector> {
        Self::parse_as(text, Dialect::Binding)
    }

    /// The same, by the rules of a dialect.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_as(text: &str, dialect: Dialect) -> Result<Self, InvalidSelector> {
        check_length(text)?;
        let converting = text.strip_prefix(CONVERTING).filter(|_| dialect != Dialect::Binding);
        let (text, dialect) = converting.map_or((text, dialect), |rest| (rest, Dialect::JmsConverting));
        Ok(Self(sql::parse(text, dialect)?, dialect, Clock::default()))
    }

    /// Reads a selector as RabbitMQ's JMS client sends it: the text of an Erlang term, such as
    /// `{'=',{'ident',<<"tenant">>},<<"acme">>}.`
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_term(text: &str) -> Result<Self, InvalidSelector> {
        check_length(text)?;
        Ok(Self(term::parse(text)?, Dialect::Binding, Clock::default()))
    }

    /// Sets the source of `UTC()`, in milliseconds since 1970. Without one, a result that needs the time is in doubt.
    pub fn set_clock(&mut self, now_ms: fn() -> u64) {
        self.2 = Clock(Some(now_ms));
    }

    /// Returns whether a message with this content header is selected. It is not when the comparison takes more than
    /// [`Steps::OF_A_SELECTOR`].
    pub fn matches(&self, header: HeaderView<'_>) -> bool {
        self.matches_within(header, &Steps::new(Steps::OF_A_SELECTOR))
    }

    /// The same, for one of several selectors, which have these steps together.
    pub fn matches_within(&self, header: HeaderView<'_>, steps: &Steps) -> bool {
        self.decide(header, None, steps) == Some(true)
    }

    /// The same for a message in a queue, of whose deliveries so many have failed.
    pub fn matches_stored(&self, record: Record<'_>, failures: u32, steps: &Steps) -> bool {
        let decide = |header| self.decide(header, Some(Stored { record, failures }), steps);
        HeaderView::parse(record.header()).ok().and_then(decide) == Some(true)
    }

    /// Returns whether a message that is being routed can never [match](Self::matches_stored) in its queue. In doubt,
    /// as when the steps do not last, it is not excluded.
    pub fn excludes(&self, header: HeaderView<'_>, steps: &Steps) -> bool {
        self.decide(header, None, steps) == Some(false)
    }

    fn decide(&self, header: HeaderView<'_>, stored: Option<Stored<'_>>, steps: &Steps) -> Option<bool> {
        let (own, reply_address, is_early) =
            (steps.share(Steps::OF_A_SELECTOR), &OnceCell::new(), &Cell::new(false));
        let scope =
            Scope { header, steps: &own, dialect: self.1, reply_address, stored, clock: self.2, is_early };
        let selected = self.0.truth(&scope) == Value::Bool(true);
        let is_certain = !own.are_used_up() && !scope.is_early.get();
        steps.requeue(own);
        is_certain.then_some(selected)
    }
}

fn check_length(text: &str) -> Result<(), InvalidSelector> {
    if text.len() > TEXT_MAX {
        return Err(InvalidSelector::new(
            &format!("{TEXT_MAX} bytes at most"),
            &format!("{} bytes", text.len()),
            TEXT_MAX,
        ));
    }
    Ok(())
}

impl InvalidSelector {
    fn new(expected: &str, got: &str, at: usize) -> Self {
        Self { expected: expected.to_owned(), got: got.to_owned(), at }
    }
}

impl Expression {
    /// Returns the header or property of a name.
    fn named(name: &str, at: usize) -> Result<Self, InvalidSelector> {
        let Some(property) = name.strip_prefix(PROPERTIES) else { return Ok(Self::Header(name.to_owned())) };
        let known = || Property::ALL.into_iter().filter(|known| *known != Property::Headers);
        known().find(|known| known.name() == property).map(Self::Property).ok_or_else(|| {
            let names = known().map(Property::name).collect::<Vec<_>>().join(", ");
            InvalidSelector::new(&format!("{PROPERTIES} with one of {names}"), name, at)
        })
    }

    /// Both, or all of them.
    fn and(self, other: Self) -> Self {
        Self::And(joined(self, other, |it| match it {
            Self::And(all) => Ok(all),
            other => Err(other),
        }))
    }

    /// Either, or any of them.
    fn or(self, other: Self) -> Self {
        Self::Or(joined(self, other, |it| match it {
            Self::Or(any) => Ok(any),
            other => Err(other),
        }))
    }

    fn not(self) -> Self {
        Self::Not(Box::new(self))
    }

    /// Whether it can have a truth value.
    fn is_condition(&self) -> bool {
        match self {
            Self::Literal(literal) => matches!(literal, Literal::Bool(_)),
            Self::Binary(operator, ..) => !operator.computes(),
            Self::Negate(_) => false,
            _ => true,
        }
    }

    /// Evaluates it as a condition.
    fn truth<'a>(&'a self, scope: &Scope<'a>) -> Value<'a> {
        scope.dialect.truth(self.evaluate(scope))
    }

    fn evaluate<'a>(&'a self, scope: &Scope<'a>) -> Value<'a> {
        let Scope { header, steps, dialect, .. } = *scope;
        if !steps.take(1) {
            return Value::Unknown;
        }
        match self {
            Self::Literal(literal) => literal.value(),
            Self::Header(_) | Self::Field(_) if dialect == Dialect::AmqpSql => {
                self.exact(self.converted(scope).unwrap_or(Value::Unknown), scope)
            }
            Self::AmqpSql(condition) => condition.evaluate(&Scope { dialect: Dialect::AmqpSql, ..*scope }),
            Self::Now => {
                scope.needed(scope.clock.0).map_or(Value::Unknown, |now_ms| Value::of_number(now_ms()))
            }
            Self::Header(name) => Value::of_header(scope, name),
            Self::Property(property) => Value::of_property(header, *property),
            Self::Field(field) => field.value(scope),
            Self::And(all) => join(all, scope, false),
            Self::Or(any) => join(any, scope, true),
            Self::Not(it) => match it.truth(scope) {
                Value::Bool(it) => Value::Bool(!it),
                _ => Value::Unknown,
            },
            Self::Negate(it) => dialect.number(it.evaluate(scope)).negated(),
            Self::Binary(operator, left, right) if operator.computes() => {
                dialect.binary(*operator, left.evaluate(scope), right.evaluate(scope))
            }
            Self::Binary(operator, left, right) => {
                let (one, other) = (left.evaluate(scope), right.evaluate(scope));
                dialect.binary(
                    *operator,
                    left.spelled_as(one, other, scope),
                    right.spelled_as(other, one, scope),
                )
            }
            Self::Between(parts) => {
                let [it, from, to] = [0, 1, 2].map(|part| parts[part].evaluate(scope));
                let it = if dialect == Dialect::AmqpSql { parts[0].in_form_of(it, to, scope) } else { it };
                let above =
                    value::binary(Operator::GreaterOrEqual, dialect.like(it, from), dialect.like(from, it));
                let below = value::binary(Operator::LessOrEqual, dialect.like(it, to), dialect.like(to, it));
                both(above, below)
            }
            Self::In(operand, list) => match operand.evaluate(scope) {
                Value::Unknown => Value::Unknown,
                it => {
                    let mut values = list.iter().map(|item| item.evaluate(scope));
                    let like = |other| dialect.like(operand.spelled_as(it, other, scope), other);
                    Value::Bool(values.any(|other| value::equal(like(other), other)))
                }
            },
            Self::Like(it, pattern) => match it.converted(scope).unwrap_or_else(|| it.evaluate(scope)) {
                Value::Text(text) => it.is_like(text, pattern, scope).map_or(Value::Unknown, Value::Bool),
                _ => Value::Unknown,
            },
            Self::IsNull(it) => Value::Bool(it.evaluate(scope) == Value::Unknown),
        }
    }
}

/// Returns the members of two conditions of a kind as one list, where `members` takes one apart if it is of that kind.
fn joined(
    left: Expression,
    right: Expression,
    members: impl Fn(Expression) -> Result<Vec<Expression>, Expression>,
) -> Vec<Expression> {
    let mut all = members(left).unwrap_or_else(|one| vec![one]);
    match members(right) {
        Ok(more) => all.extend(more),
        Err(one) => all.push(one),
    }
    all
}

/// Returns the conjunction where `decisive` is false, the disjunction where it is true: the first such value decides,
/// otherwise an unknown one.
fn join<'a>(members: &'a [Expression], scope: &Scope<'a>, decisive: bool) -> Value<'a> {
    let mut unknown = false;
    for member in members {
        match member.truth(scope) {
            Value::Bool(it) if it == decisive => return Value::Bool(decisive),
            Value::Bool(_) => {}
            _ => unknown = true,
        }
    }
    if unknown { Value::Unknown } else { Value::Bool(!decisive) }
}

fn both<'a>(left: Value<'a>, right: Value<'a>) -> Value<'a> {
    match (left, right) {
        (Value::Bool(false), _) | (_, Value::Bool(false)) => Value::Bool(false),
        (Value::Bool(true), Value::Bool(true)) => Value::Bool(true),
        _ => Value::Unknown,
    }
}

impl Literal {
    fn value(&self) -> Value<'_> {
        match self {
            Self::Bool(it) => Value::Bool(*it),
            Self::Int(it) => Value::Int(*it),
            Self::Float(it) => Value::Float(*it),
            Self::Text(it) => Value::Text(it.as_bytes()),
            Self::Bytes(it) => Value::Text(it),
        }
    }
}

#[cfg(test)]
mod tests;
