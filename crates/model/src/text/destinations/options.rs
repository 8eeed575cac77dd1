//! ActiveMQ's options of a consumer: `consumer.NAME` in a destination, and the header `activemq.NAME` in STOMP.

use super::Refusal;
use crate::args::selection::EXCLUSIVE_CONSUMER;
use crate::field::{FieldTable, FieldValue};

/// What a consumer asks for. Of a repeated option, the first counts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConsumerOptions {
    /// Whether it is an [exclusive consumer](EXCLUSIVE_CONSUMER).
    pub is_exclusive: Option<bool>,
    /// Its priority.
    pub priority: Option<i32>,
    /// How many of its messages may be unacknowledged, at least 1.
    pub prefetch: Option<u16>,
}

impl ConsumerOptions {
    /// Reads what follows the question mark of a destination.
    pub(super) fn read(text: &str) -> Result<Self, Refusal> {
        let mut options = Self::default();
        for option in text.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            if !options.set(name, value)? {
                let known = "the option consumer.exclusive, consumer.priority or consumer.prefetchSize";
                return Err(Refusal::Invalid(known.to_owned(), option.to_owned()));
            }
        }
        Ok(options)
    }

    /// Takes an option or a header. Returns whether it is known.
    ///
    /// # Errors
    /// Its value is invalid, or asks for something that the broker does not do.
    pub fn set(&mut self, name: &str, value: &str) -> Result<bool, Refusal> {
        let (value, given) = (value.trim(), || format!("{name}={value}"));
        let invalid = |expected: &str| Refusal::Invalid(expected.to_owned(), given());
        let flag = || value.to_ascii_lowercase().parse::<bool>().map_err(|_| invalid("true or false"));
        // The last is Artemis's, for `consumer-priority`.
        match ["consumer.", "activemq.", "consumer-"].iter().find_map(|prefix| name.strip_prefix(prefix)) {
            Some("exclusive") => _ = self.is_exclusive.get_or_insert(flag()?),
            Some("priority") => {
                _ = self.priority.get_or_insert(value.parse().map_err(|_| invalid("a number"))?)
            }
            Some("prefetchSize") => {
                let size: u16 = value.parse().map_err(|_| invalid("0 to 65535"))?;
                self.prefetch.get_or_insert(size.max(1));
            }
            Some("retroactive") if flag()? => {
                return Err(Refusal::Unsupported("retroactive consumers", given()));
            }
            Some("noLocal") if flag()? => return Err(Refusal::Unsupported("noLocal options", given())),
            // `dispatchAsync` chooses a thread of ActiveMQ, which no client can observe.
            Some("retroactive" | "noLocal" | "dispatchAsync") => _ = flag()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds them to the arguments of a consumer, unless those have their own.
    pub fn add_to(&self, arguments: &mut FieldTable) {
        let exclusive = self.is_exclusive.filter(|is_so| *is_so).map(FieldValue::Bool);
        for (name, value) in
            [(EXCLUSIVE_CONSUMER, exclusive), ("x-priority", self.priority.map(FieldValue::I32))]
        {
            if let Some(value) = value.filter(|_| arguments.get(name).is_none()) {
                arguments.0.push((name.to_owned(), value));
            }
        }
    }
}
