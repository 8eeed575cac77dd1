//! Starts and stops a broker, and runs its background threads.

pub mod checkpoint;
pub(crate) mod due_queues;
pub mod extension;
mod page_in_threads;
mod paging_threads;
pub mod start;
mod transfer_threads;
