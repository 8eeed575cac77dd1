//! Requests that the broker and its commands make of other servers.

mod dialing;
pub mod http;
