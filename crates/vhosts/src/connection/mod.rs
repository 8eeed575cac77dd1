//! What queues and virtual hosts know of a connection: who it is, what it waits for, and how it is woken.

pub mod channel_counts;
mod in_flight_batches;
pub mod info;
pub mod positions;
pub mod protocol;
pub mod reply;
pub mod reports;
pub mod sender;
pub mod stream_reports;
pub mod waker;
