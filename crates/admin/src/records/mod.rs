//! Reads, searches and sends the records of topics, with the permissions of a Kafka client.
//!
//! Reading takes steps, between which the broker keeps nothing: the caller holds a cursor, and cancels by not asking
//! again. The leader of each partition searches it, so only the matches travel between nodes.

#[cfg(feature = "kafka")]
pub(crate) mod cursor;
#[cfg(feature = "kafka")]
mod leaders;
#[cfg(feature = "kafka")]
mod merging;
#[cfg(feature = "kafka")]
mod scanning;
#[cfg(feature = "kafka")]
mod sending;
#[cfg(feature = "kafka")]
mod showing;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::topics::action::ActionError;
#[cfg(feature = "kafka")]
pub(crate) use leaders::serve_commands;
#[cfg(feature = "kafka")]
pub use {merging::read, sending::send};

/// The records of a step, unless the query names a number.
pub const COUNT_DEFAULT: usize = 50;

/// The longest wait of a step for new records, in seconds.
const WAIT_MAX: u64 = 5;

/// Which records to read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// `newest`, which reads backwards, or `oldest`, `end`, an offset or a [time](crate::moments::parse).
    pub from: Option<String>,
    /// The only partition to read.
    pub partition: Option<usize>,
    /// The most records of this step, from 1 to 1,000.
    pub count: Option<usize>,
    /// The whole key, as it is stored or decoded.
    pub key: Option<String>,
    /// A part of the value, as it is stored or decoded.
    pub value: Option<String>,
    /// `NAME` or `NAME=VALUE` of a header.
    pub header: Option<String>,
    /// Whether to include the records of aborted and open transactions.
    pub uncommitted: bool,
    /// Whether to include the records that arrive after the first step.
    pub follow: bool,
    /// The seconds for which a step waits for such records, at most 5.
    pub wait: Option<u64>,
    /// The bytes that are shown of each key, value and header.
    pub body_bytes: Option<usize>,
    /// The cursor of the previous step.
    pub cursor: Option<String>,
}

impl Query {
    /// Returns the pause after which to repeat a step that has found nothing new; none if the step is to be answered.
    pub fn pause_after(&self, step: &Step, waited: Duration) -> Option<Duration> {
        let is_idle = self.follow && self.cursor.is_some() && step.examined == 0 && step.remaining == 0;
        let has_time = waited.as_secs() < self.wait.unwrap_or(WAIT_MAX).min(WAIT_MAX);
        (is_idle && has_time).then_some(Duration::from_millis(200))
    }
}

/// The result of one step.
#[derive(Debug, Serialize)]
pub struct Step {
    /// The records. There may be none although more will follow.
    pub records: Vec<RecordRow>,
    /// Where the next step continues; none at the end.
    pub cursor: Option<String>,
    /// The offsets that this step has passed.
    pub examined: u64,
    /// The offsets that are left.
    pub remaining: u64,
}

/// A record as Kafka's consumers get it.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordRow {
    /// Where the record is.
    #[serde(flatten)]
    pub place: Place,
    /// Whether consumers of committed records get the record.
    pub state: State,
    /// The key, unless that is null.
    pub key: Option<Datum>,
    /// The value; none in a tombstone.
    pub value: Option<Datum>,
    /// The headers, in order.
    pub headers: Vec<Header>,
}

/// The place of a record in its topic.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The number of the partition.
    pub partition: usize,
    /// The offset, as Kafka's clients know it.
    pub offset: u64,
    /// Milliseconds since 1970, or -1.
    pub timestamp: i64,
}

/// What transactions mean for a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// All consumers get the record.
    Committed,
    /// The record's transaction was aborted.
    Aborted,
    /// The record is in an undecided transaction, or behind one.
    Open,
}

/// A header of a record.
#[derive(Debug, Serialize, Deserialize)]
pub struct Header {
    /// The name.
    pub name: String,
    /// The value, unless that is null.
    pub value: Option<Datum>,
}

/// A key or a value.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Datum {
    /// The stored bytes, or their beginning.
    pub text: String,
    /// How `text` is written.
    pub encoding: Encoding,
    /// The number of stored bytes.
    pub bytes: usize,
    /// Whether `text` or `decoded` is cut short.
    pub truncated: bool,
    /// The schema that the bytes name.
    pub schema_id: Option<u32>,
    /// The bytes as that schema reads them.
    pub decoded: Option<String>,
    /// Why the bytes cannot be decoded.
    pub error: Option<String>,
}

/// How bytes are written as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// The bytes are UTF-8.
    #[default]
    String,
    /// Base64.
    Base64,
}

/// A record to send.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewRecord {
    /// The key, unless that is null.
    pub key: Option<String>,
    /// The value, which only a tombstone lacks.
    pub value: Option<String>,
    /// Whether the value is null.
    pub tombstone: bool,
    /// How the key and the value are written.
    pub encoding: Encoding,
    /// The headers.
    pub headers: BTreeMap<String, String>,
    /// The partition; by default the key decides.
    pub partition: Option<usize>,
    /// The id of the schema that encodes the value, or `latest` for that of the topic's subject.
    pub schema: Option<String>,
}

/// Returns the error for a request that the topic cannot serve.
fn refusal(reason: impl ToString) -> ActionError {
    ActionError::Invalid(reason.to_string())
}

/// Refuses to read, because this build lacks Kafka's records.
#[cfg(not(feature = "kafka"))]
pub fn read(_: &crate::Client, _: &str, _: &Query) -> Result<Step, ActionError> {
    Err(refusal("this build lacks the feature kafka"))
}

/// Refuses to send, because this build lacks Kafka's records.
#[cfg(not(feature = "kafka"))]
pub fn send(_: &crate::Client, _: &str, _: NewRecord) -> Result<Place, ActionError> {
    Err(refusal("this build lacks the feature kafka"))
}
