//! Operators' actions on queues and streams, apart from their messages.

pub mod effective;
pub mod tracking;
