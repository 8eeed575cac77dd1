//! Timing of scheduled messages.
//!
//! They wait in a queue without consumers. Its backlogs are the slots of a *wheel* ([wheel]): a message enters the slot
//! that contains its due time, and slots are wider the farther away they are. Only the start of each slot is tracked,
//! so memory does not grow with the number of messages. Shortly before a slot begins, the [`Agenda`] schedules a read
//! of it: a slot with few messages is tracked per message, a larger one is split into finer slots. Due messages whose
//! target has no capacity wait in lines until it has.

mod agenda;
mod stalled;
pub mod wheel;

pub use agenda::{Agenda, Fate, Pass, Step, Waiting};
