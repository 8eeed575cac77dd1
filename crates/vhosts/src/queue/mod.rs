//! Queues: each behind a lock, changed through `update`, with its messages paged out and in.

pub mod capacity;
pub mod compaction;
pub mod dead_letter_requests;
pub mod drain;
pub mod expiry;
pub mod handle;
pub mod mqtt_names;
pub mod operations;
pub mod packing;
pub mod paging;
pub mod passage;
pub mod remote_deliveries;
pub mod replayed;
pub mod role;
pub mod segments;
pub mod seized;
pub mod selecting;
pub mod services;
pub mod setup;
pub mod sharing;
pub mod streams;
pub mod tier;
pub(crate) mod timers;
pub mod unpacking;
pub mod update;
pub mod walk;
