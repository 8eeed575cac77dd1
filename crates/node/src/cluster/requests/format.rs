//! Requests and answers between nodes, which are JSON, and the reasons why a request fails.
//!
//! ```text
//! request  {"name": NAME, "queue": [VHOST, QUEUE] | null, "group": NUMBER, "arguments": ...}
//! answer   {"done": ...} | "not_leader" | "busy" | {"blocked": REASON} | {"failed": REASON}
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use posthouse_cluster::peers::AskError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Why another node has given no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// No node of the cluster has the name.
    #[error("it is not a node of the cluster")]
    UnknownNode,
    /// The request was not sent.
    #[error("it is stopped or cannot be reached")]
    Unreachable,
    /// The node has done nothing.
    #[error("it has too many requests")]
    Busy,
    /// The node may have carried out the request.
    #[error("the connection with it was lost")]
    Lost,
    /// The node may still carry out the request.
    #[error("it did not answer within {0:?}")]
    TimedOut(Duration),
    /// The node has no handler for the request.
    #[error("it is starting, or its version or its settings do not allow the request")]
    Unsupported,
    /// The request or its answer has another form than expected.
    #[error("the nodes do not understand each other: {0}")]
    Malformed(String),
    /// The node does not lead the queue yet or any more.
    #[error("it does not lead the queue")]
    NotLeader,
    /// The node has an alarm, for this reason, and the request would add messages.
    #[error("it is {0}")]
    Blocked(String),
    /// The node's own error.
    #[error("{0}")]
    Failed(String),
}

impl From<AskError> for CallError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::NotConnected => Self::Unreachable,
            AskError::Busy => Self::Busy,
            AskError::Lost => Self::Lost,
            AskError::Unanswered => Self::Unsupported,
        }
    }
}

impl From<serde_json::Error> for CallError {
    fn from(error: serde_json::Error) -> Self {
        Self::Malformed(error.to_string())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) name: String,
    /// The virtual host and the queue of a command for a leader.
    pub(crate) queue: Option<(String, String)>,
    /// The replication group that the command may have to wait for, or 0.
    #[serde(default)]
    pub(crate) group: u16,
    /// Shared with the handler if the request is for this node. It may have many megabytes.
    pub(crate) arguments: Arc<Box<RawValue>>,
    /// Whether it or its answer may be large, and must keep off the connection of the heartbeats.
    #[serde(skip)]
    pub(crate) is_bulky: bool,
}

impl Request {
    pub(crate) fn new(name: &str, arguments: &impl Serialize) -> Result<Self, CallError> {
        let arguments = Arc::new(serde_json::value::to_raw_value(arguments)?);
        Ok(Self { name: name.to_owned(), queue: None, group: 0, arguments, is_bulky: true })
    }
}

/// The result of a command.
pub(crate) type Output = Box<RawValue>;

/// Gives an output its type.
pub(crate) fn decode<T: DeserializeOwned>(output: Result<Output, CallError>) -> Result<T, CallError> {
    Ok(serde_json::from_str(output?.get())?)
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Done(Output),
    NotLeader,
    Busy,
    Blocked(String),
    Failed(String),
}

/// Returns `None` for a request that stays unanswered.
pub(crate) fn write_answer(result: Result<Output, CallError>) -> Option<Bytes> {
    let answer = match result {
        Ok(output) => Answer::Done(output),
        Err(CallError::Unsupported) => return None,
        Err(CallError::NotLeader) => Answer::NotLeader,
        Err(CallError::Busy) => Answer::Busy,
        Err(CallError::Blocked(reason)) => Answer::Blocked(reason),
        Err(error) => Answer::Failed(error.to_string()),
    };
    serde_json::to_vec(&answer).ok().map(Bytes::from)
}

pub(crate) fn read_answer(answer: &[u8]) -> Result<Output, CallError> {
    match serde_json::from_slice(answer)? {
        Answer::Done(output) => Ok(output),
        Answer::NotLeader => Err(CallError::NotLeader),
        Answer::Busy => Err(CallError::Busy),
        Answer::Blocked(reason) => Err(CallError::Blocked(reason)),
        Answer::Failed(reason) => Err(CallError::Failed(reason)),
    }
}
