//! Parses the arguments with which a consumer chooses among the messages of its queue, or only looks at them.

use crate::errors::{BrokerError, Resource};
use crate::field::{FieldTable, FieldValue};
use crate::text::selector::{Dialect, Selector};

/// The argument with a consumer's selector. A blank one is none, as in JMS.
pub const SELECTOR: &str = "x-selector";
/// The flag with which a selector reads texts as numbers and truth values.
pub const CONVERTS: &str = "x-selector-converts";
/// The flag with which a consumer removes the messages that its selector does not match.
pub const DISCARDS: &str = "x-selector-discards";
/// The flag with which a consumer gets copies, and leaves the messages in the queue.
pub const BROWSE: &str = "x-browse";
/// The flag of ActiveMQ's exclusive consumer: while a queue has any, one of them is its single active consumer.
pub const EXCLUSIVE_CONSUMER: &str = "x-exclusive-consumer";

/// The lowest [`rank`] of an exclusive consumer.
pub const EXCLUSIVE_RANK_MIN: i64 = 1 << 62;

/// Returns the priority that a consumer with these arguments has in its queue. Exclusive ones outrank all others.
pub fn rank(priority: i64, arguments: &FieldTable) -> i64 {
    let (min, max) = (i32::MIN.into(), i32::MAX.into());
    match arguments.get(EXCLUSIVE_CONSUMER) {
        Some(FieldValue::Bool(true)) => EXCLUSIVE_RANK_MIN + priority.clamp(min, max) - min,
        _ => priority.min(EXCLUSIVE_RANK_MIN - 1),
    }
}

/// Returns the priority that a consumer of this [`rank`] has asked for.
pub fn priority_in(rank: i64) -> i64 {
    if rank < EXCLUSIVE_RANK_MIN { rank } else { rank - EXCLUSIVE_RANK_MIN + i64::from(i32::MIN) }
}
/// The argument with which a binding to a topic exchange leaves out what a consumer with this selector would discard.
pub const OF_SUBSCRIPTION: &str = "x-subscription-selector";

/// Returns the arguments of a subscription's binding, given those of its consumer. They are sorted.
pub fn binding_arguments(consumer: &FieldTable) -> FieldTable {
    let renamed = |(from, to): (&str, &str)| {
        Some((to.to_owned(), consumer.get(DISCARDS).and(consumer.get(from))?.clone()))
    };
    FieldTable([(CONVERTS, CONVERTS), (SELECTOR, OF_SUBSCRIPTION)].into_iter().filter_map(renamed).collect())
}

/// Reads the selector among the [arguments of a binding](binding_arguments).
///
/// # Errors
/// It is invalid.
pub fn of_binding(arguments: &FieldTable) -> Result<Option<Selector>, BrokerError> {
    let converts = arguments.get(CONVERTS) == Some(&FieldValue::Bool(true));
    let dialect = if converts { Dialect::JmsConverting } else { Dialect::Jms };
    match arguments.get(OF_SUBSCRIPTION) {
        None => Ok(None),
        Some(FieldValue::LongStr(text)) => parse_selector(OF_SUBSCRIPTION, text, dialect),
        Some(other) => Err(BrokerError::InvalidSelector(format!(
            "expected {OF_SUBSCRIPTION} to be a longstr, got {}",
            other.type_name()
        ))),
    }
}

/// Which messages a consumer gets, if it does not simply take the next ones.
#[derive(Clone, PartialEq, Debug)]
pub struct Selection {
    /// None for a browser of all messages.
    pub selector: Option<Selector>,
    /// What happens to the messages.
    pub mode: Mode,
    /// The arguments that say so, for the node that leads the queue.
    pub arguments: FieldTable,
}

/// What a consumer with a [`Selection`] does to its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// It takes the messages that match, and leaves the others.
    Take,
    /// It takes the messages that match, and removes the others.
    Discard,
    /// It gets copies of the messages that match.
    Browse,
}

impl Selection {
    /// Reads the arguments of a consumer of `queue`; none if they ask for no selection.
    ///
    /// # Errors
    /// A value has the wrong type, the selector is invalid, or a browser is to discard.
    pub fn parse(table: &FieldTable, queue: Resource<'_>) -> Result<Option<Self>, BrokerError> {
        let unacceptable = |name, value: &FieldValue, expected: &str| {
            let reason = format!("{{unacceptable_type,{}}}", value.type_name());
            BrokerError::unexpected_argument(name, queue, reason, expected)
        };
        let flag = |name| match table.get(name) {
            None => Ok(false),
            Some(FieldValue::Bool(flag)) => Ok(*flag),
            Some(other) => Err(unacceptable(name, other, "true or false")),
        };
        flag(EXCLUSIVE_CONSUMER)?;
        let dialect = if flag(CONVERTS)? { Dialect::JmsConverting } else { Dialect::Jms };
        let selector = match table.get(SELECTOR) {
            None => None,
            Some(FieldValue::LongStr(text)) => parse_selector(SELECTOR, text, dialect)?,
            Some(other) => return Err(unacceptable(SELECTOR, other, "a text")),
        };
        let mode = match (flag(BROWSE)?, flag(DISCARDS)?) {
            (true, true) => return Err(refusal(DISCARDS, queue, "a browser removes no messages")),
            (true, false) => Mode::Browse,
            (false, _) if selector.is_none() => return Ok(None),
            (false, true) => Mode::Discard,
            (false, false) => Mode::Take,
        };
        let given = |name: &str| Some((name.to_owned(), table.get(name)?.clone()));
        let arguments = FieldTable(
            [SELECTOR, CONVERTS, DISCARDS, BROWSE, EXCLUSIVE_CONSUMER]
                .into_iter()
                .filter_map(given)
                .collect(),
        );
        Ok(Some(Self { selector, mode, arguments }))
    }

    /// Reads the arguments of a consumer of the stream `queue`, and returns its selector.
    ///
    /// # Errors
    /// As [`Self::parse`], or the consumer is to browse, to discard or to be exclusive.
    pub fn parse_for_stream(
        table: &FieldTable,
        queue: Resource<'_>,
    ) -> Result<Option<Selector>, BrokerError> {
        if rank(0, table) != 0 {
            return Err(refusal(EXCLUSIVE_CONSUMER, queue, "every consumer of a stream gets all messages"));
        }
        let Some(Self { selector, mode, .. }) = Self::parse(table, queue)? else { return Ok(None) };
        let argument = match mode {
            Mode::Take => return Ok(selector),
            Mode::Discard => DISCARDS,
            Mode::Browse => BROWSE,
        };
        Err(refusal(argument, queue, "consumers of a stream never remove messages"))
    }

    /// Returns whether the consumer only gets copies.
    pub fn browses(&self) -> bool {
        self.mode == Mode::Browse
    }

    /// Returns the error for a consumer that cannot have this selection, for a reason in words.
    pub fn refusal(&self, queue: Resource<'_>, reason: &str) -> BrokerError {
        refusal(if self.browses() { BROWSE } else { SELECTOR }, queue, reason)
    }
}

fn parse_selector(argument: &str, text: &[u8], dialect: Dialect) -> Result<Option<Selector>, BrokerError> {
    let invalid = |problem: String| BrokerError::InvalidSelector(format!("{argument}: {problem}"));
    let text = str::from_utf8(text).map_err(|error| {
        invalid(format!("expected UTF-8, got another byte at byte {}", error.valid_up_to()))
    })?;
    if text.trim().is_empty() {
        return Ok(None);
    }
    Selector::parse_as(text, dialect).map(Some).map_err(|problem| invalid(problem.to_string()))
}

fn refusal(argument: &str, queue: Resource<'_>, reason: &str) -> BrokerError {
    BrokerError::invalid_argument(argument, queue, format!("\"{reason}\""))
}
