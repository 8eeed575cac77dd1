//! What queues and virtual hosts report: events, counters and live tails.

pub mod counts;
pub mod events;
pub mod tail;
pub mod totals;
