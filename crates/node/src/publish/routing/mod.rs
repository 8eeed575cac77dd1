//! Finds the queues of a message: cached routes, and the headers that bypass the cache.

pub(super) mod by_exchange;
pub(super) mod later;
pub(super) mod routes;
pub(super) mod slow_path;
pub(super) mod special;
mod validating;
