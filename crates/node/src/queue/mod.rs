//! Queues: each behind a lock, changed through `update`, with its messages paged out and in.

pub(crate) mod capacity;
pub(crate) mod compaction;
pub(crate) mod dead_letter_requests;
pub mod drain;
pub mod expiry;
pub mod handle;
pub mod mqtt_names;
pub mod operations;
pub mod packing;
pub mod paging;
pub(crate) mod remote_deliveries;
pub(crate) mod replayed;
pub mod role;
pub(crate) mod seized;
pub(crate) mod selecting;
pub mod services;
pub mod setup;
pub mod streams;
pub(crate) mod tier;
pub(crate) mod timers;
pub(crate) mod unpacking;
pub(crate) mod update;
pub mod walk;
