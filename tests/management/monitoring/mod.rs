//! Counts, metrics and spans.

mod counts;
pub(crate) mod limits;
mod metrics;
mod page;
mod spans;
