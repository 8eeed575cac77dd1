//! The HTTP API of a running broker: RabbitMQ's management API, without its Erlang-specific parts.
//!
//! A request is admitted and read ([`http::server`]), then handled on a blocking thread. `http/dispatch.rs` finds the
//! handler in the tables of `api/`, one file per subject, and `http/access.rs` authorises the caller first. Names,
//! numbers and errors are RabbitMQ's, because its tools read them.
//!
//! The server also hosts the web console: its files in `console/`, and browser sessions.

mod api;
mod cluster;
#[cfg(feature = "console")]
mod console;
#[cfg(not(feature = "console"))]
#[path = "no_console.rs"]
mod console;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod http;
mod leases;
mod listing;
mod measures;
mod metrics;
mod process;
pub mod recent_log;
mod series;
pub mod shared;
pub mod spans;
