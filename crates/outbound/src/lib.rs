//! Requests that the broker and its commands make of other servers.

pub mod backoff;
mod dialing;
pub mod http;
pub mod socket;
