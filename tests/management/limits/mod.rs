//! The API under alarms, oversized requests and slow clients.

mod alarms;
mod bodies;
mod safety;
mod slow_calls;
