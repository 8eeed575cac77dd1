//! The other texts by which programs of JMS know ids and destinations.
//!
//! A JMS client of AMQP 1.0 shows an id with its type, as in `ID:AMQP_ULONG:7`, and ActiveMQ writes a destination as
//! `queue://orders`. These texts are made only for a literal that begins like one.

use super::{Dialect, Expression, Field, Pattern, Scope, Value};
use crate::message::section;

const ID: &[u8] = b"ID:";
const TYPED_ID: &[u8] = b"ID:AMQP_";
const QUEUE: &[u8] = b"queue://";
const TOPIC: &[u8] = b"topic://";

impl Expression {
    /// Returns `other` if that is a spelling of this expression's value `it`, and otherwise `it`.
    pub(super) fn spelled_as<'a>(&self, it: Value<'a>, other: Value<'a>, scope: &Scope<'a>) -> Value<'a> {
        let it = if scope.dialect == Dialect::AmqpSql { self.in_form_of(it, other, scope) } else { it };
        let (Self::Field(field), Value::Text(text), Value::Text(wanted)) = (self, it, other) else {
            return it;
        };
        let may_be = [TYPED_ID, QUEUE, TOPIC].iter().any(|prefix| wanted.starts_with(prefix));
        if may_be && field.spellings(text, scope).iter().any(|spelling| spelling == wanted) {
            other
        } else {
            it
        }
    }

    /// As [`Pattern::matches`], for any spelling of this expression's value `text`.
    pub(super) fn is_like(&self, text: &[u8], pattern: &Pattern, scope: &Scope<'_>) -> Option<bool> {
        let matches = pattern.matches(text, scope.steps)?;
        match self {
            Self::Field(field) if !matches && [ID, QUEUE, TOPIC].iter().any(|it| pattern.starts_with(it)) => {
                let spellings = field.spellings(text, scope);
                spellings.iter().try_fold(false, |any, text| Some(any || pattern.matches(text, scope.steps)?))
            }
            _ => Some(matches),
        }
    }
}

impl Field {
    fn spellings(self, text: &[u8], scope: &Scope<'_>) -> Vec<Vec<u8>> {
        match self {
            _ if !scope.steps.take(text.len()) => Vec::new(),
            Self::MessageId => of_id(text, "x-message-id", true, scope),
            Self::CorrelationId => of_id(text, "x-correlation-id", false, scope),
            Self::Destination => {
                let has_exchange =
                    || scope.stored().is_some_and(|it| !it.record.exchange_and_key().0.is_empty());
                vec![of_address(text, is_topic("x-opt-jms-dest", scope).unwrap_or_else(has_exchange))]
            }
            Self::JmsReplyTo => vec![of_address(text, is_topic("x-opt-jms-reply-to", scope) == Some(true))],
            _ => Vec::new(),
        }
    }
}

/// The broker keeps a number as its digits, so these may have been a number or a text. Bytes are in a `header`.
fn of_id(id: &[u8], header: &str, needs_prefix: bool, scope: &Scope<'_>) -> Vec<Vec<u8>> {
    let typed = |kind: &str, text: &[u8]| [TYPED_ID, kind.as_bytes(), b":", text].concat();
    let mut spellings = Vec::new();
    if Value::of_header(scope, header) == Value::Text(id) || str::from_utf8(id).is_err() {
        let digits = id.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let digits: Vec<u8> = digits.map(|digit| b"0123456789ABCDEF"[usize::from(digit)]).collect();
        spellings.push(typed("BINARY", &digits));
    } else if let Some(uuid) = id.strip_prefix(b"urn:uuid:") {
        spellings.push(typed("UUID", uuid));
    } else if id.iter().all(u8::is_ascii_digit) && section::is_in(scope.header.payload()) {
        spellings.push(typed("ULONG", id));
    }
    if id.starts_with(TYPED_ID) {
        spellings.push(typed("STRING", id));
    } else if needs_prefix && !id.starts_with(ID) {
        spellings.push(typed("NO_PREFIX", id));
    }
    spellings
}

/// Reads the annotation with which a JMS client tells the kind of a destination.
fn is_topic(annotation: &str, scope: &Scope<'_>) -> Option<bool> {
    let Value::Int(kind) = Value::of_header(scope, annotation) else { return None };
    Some(kind % 2 == 1)
}

fn of_address(address: &[u8], is_topic: bool) -> Vec<u8> {
    let prefixes: [(&[u8], _); 5] =
        [(QUEUE, QUEUE), (b"/queue/", QUEUE), (b"/queues/", QUEUE), (TOPIC, TOPIC), (b"/topic/", TOPIC)];
    let named = prefixes.iter().find_map(|&(prefix, kind)| Some([kind, address.strip_prefix(prefix)?]));
    named.unwrap_or([if is_topic { TOPIC } else { QUEUE }, address]).concat()
}
