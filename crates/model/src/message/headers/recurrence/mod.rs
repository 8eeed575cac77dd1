//! Recurring messages: when their copies are due, and what the headers of a copy are.
//!
//! A message is delivered in *rounds* of a first copy and its repeats, one period apart. Without a cron entry there is
//! one round, and with one a round begins at each of its times.

mod cron;
mod request;
#[cfg(test)]
mod tests;

use cron::Cron;
pub use request::{Request, is_instruction};

use crate::field::raw_table::RawValue;
use crate::field::{FieldTable, FieldValue};
use crate::message::headers::entries::with_entries;
use crate::message::props::{HeaderView, Property};

/// The header of a copy that has the id of its recurring message.
pub const ID: &str = "x-schedule-id";

/// ActiveMQ's name for [`ID`].
pub const ACTIVEMQ_ID: &str = "scheduledJobId";

/// By how many bytes the content header of a copy can be longer than the stored one.
pub const COPY_GROWTH_BYTES: usize = 192;

/// The number of repeats that never ends.
pub const ENDLESS: u64 = u64::MAX;

const DEDUPLICATION: &str = "x-deduplication-header";

/// Whose names and rules a publisher uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Dialect {
    /// Those of this broker.
    #[default]
    Native,
    /// Also those of ActiveMQ and Artemis.
    ActiveMq,
}

/// When the copies of a message are due.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recurrence {
    /// How the cron entry is read.
    pub dialect: Dialect,
    /// The cron entry, of at most 255 bytes; empty for none.
    pub cron: String,
    /// How long after a time of the cron entry its round begins.
    pub offset_ms: u64,
    /// The time between the copies of a round.
    pub period_ms: u64,
    /// The copies of a round after its first, or [`ENDLESS`].
    pub repeats: u64,
    /// When the next copy is due, however long it has to wait then.
    pub due_ms: u64,
    /// How many copies came before that one.
    pub copies: u64,
}

impl Recurrence {
    /// Returns the state after the due copy was made at `now_ms`; none if that was the last. Times that have passed are
    /// left out and use up no repeat, and lateness does not shift the later ones.
    pub fn advanced(&self, now_ms: u64) -> Option<Self> {
        let (now_ms, copies) = (now_ms.max(self.due_ms), self.copies.checked_add(1)?);
        let due_ms = if self.repeats == ENDLESS || !copies.is_multiple_of(self.repeats + 1) {
            let period_ms = self.period_ms.max(1);
            now_ms.checked_add(period_ms - (now_ms - self.due_ms) % period_ms)?
        } else {
            let cron = Cron::parse(&self.cron, self.dialect).ok()?;
            cron.next_after(now_ms.saturating_sub(self.offset_ms))?.checked_add(self.offset_ms)?
        };
        Some(Self { due_ms, copies, ..self.clone() })
    }

    /// Returns how many copies are still to come; none if there is no end.
    pub fn remaining(&self) -> Option<u64> {
        let all = self.repeats.checked_add(1).filter(|_| self.cron.is_empty())?;
        Some(all.saturating_sub(self.copies))
    }

    /// Returns the content header of the due copy of the message `id`. Its message id and its deduplication value end
    /// in its number, so that it is a duplicate of no other copy, but is one of itself if a failure repeats it.
    pub fn header_of_copy(&self, header: &[u8], id: u64) -> Option<Vec<u8>> {
        let view = HeaderView::parse(header).ok()?;
        let (id, number) = (format!("{id:016x}"), format!(":{}", self.copies.saturating_add(1)));
        let numbered = |text: &[u8]| [text, number.as_bytes()].concat();
        let mut entries = vec![(ID.to_owned(), FieldValue::string(id.as_str()))];
        if self.dialect == Dialect::ActiveMq {
            entries.push((ACTIVEMQ_ID.to_owned(), FieldValue::string(id.as_str())));
        }
        if let Some(value) = view.headers().and_then(|headers| headers.get(DEDUPLICATION.as_bytes())) {
            let value = match value {
                RawValue::LongStr(text) => numbered(text),
                _ => numbered(id.as_bytes()),
            };
            entries.push((DEDUPLICATION.to_owned(), FieldValue::LongStr(value)));
        }
        let own_id = view.message_id().filter(|own| own.len() + number.len() <= usize::from(u8::MAX));
        let header = view.with_short(Property::MessageId, Some(&numbered(own_id.unwrap_or(id.as_bytes()))));
        with_entries(&header, &FieldTable(entries))
    }
}

/// The rule, as listings show it.
impl std::fmt::Display for Recurrence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.cron.is_empty() {
            return write!(f, "every {} ms", self.period_ms);
        }
        write!(f, "cron {} UTC", self.cron)?;
        if self.offset_ms > 0 {
            write!(f, " + {} ms", self.offset_ms)?;
        }
        if self.repeats > 0 {
            write!(f, ", then {} more every {} ms", self.repeats, self.period_ms)?;
        }
        Ok(())
    }
}
