//! Declaring queues, and their settings.

mod converting;
mod length_limits;
mod pausing;
mod priorities;
mod queues;
mod quorum_queues;
mod ttl;
