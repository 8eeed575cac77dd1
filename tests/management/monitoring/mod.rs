//! Counts, metrics and spans.

mod counts;
mod metrics;
mod spans;
