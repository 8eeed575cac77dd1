//! The kinds of queues and exchanges, and scheduled messages.

mod absence;
mod classic;
mod databases;
pub(super) mod exchanges;
mod large_batches;
mod many_publishers;
mod packs;
pub(crate) mod recurring;
mod requests;
pub(super) mod schedules;
mod streams;
