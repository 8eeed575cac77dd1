//! The audit log: a signed chain of records.
//!
//! Callers describe an [`event::Event`] and give it to the [`log::AuditLog`] of their node, whose thread appends it to
//! the files of a directory. [`verify`] and [`search`] read such a directory. The format is drawn in [`record`]. This
//! crate knows nothing of brokers: its callers decide what is recorded.

mod backlog;
pub mod clock;
pub mod details;
pub mod event;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod keys;
pub mod log;
pub mod record;
pub mod search;
#[cfg(test)]
mod tests;
pub mod verify;
mod writer;
