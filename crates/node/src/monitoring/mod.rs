//! Views of a running broker for operators: events, statistics, live tails, spans of traced messages, and rate-limited
//! log lines.

pub mod events;
pub mod spans;
pub mod statistics;
pub mod tail;
pub mod tally;
