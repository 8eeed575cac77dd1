//! Responses and their bodies: whole, in steps, or as a stream of events.

pub(crate) mod body;
pub(crate) mod live;
pub(crate) mod reply;
pub(crate) mod steps;
