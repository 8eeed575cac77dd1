//! Views of a running broker for operators: events, statistics, live tails, spans of traced messages, and rate-limited
//! log lines.

pub(crate) mod publisher;
pub mod spans;
pub mod tally;
