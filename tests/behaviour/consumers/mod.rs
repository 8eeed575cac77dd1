//! Delivering and settling.

mod consumer_timeout;
mod consuming;
mod fairness;
mod long_tags;
mod message_groups;
mod prefetch;
pub(crate) mod selectors;
mod settling;
mod single_active;
mod turns;
