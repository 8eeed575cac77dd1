//! Replicated queues, as leader and as follower.

mod following;
mod proposals;
