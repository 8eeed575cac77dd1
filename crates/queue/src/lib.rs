//! Exchanges, bindings and queues as deterministic state machines.
//!
//! No lock, no file, no socket, no clock: what happens is decided by the calls alone.
//!
//! [`machine`] is a queue of any type: a [`stream`], or a classic or quorum [`queue`], whose methods are grouped into
//! modules by topic:
//!
//! * [`admission`]: what may enter, by limits and deduplication
//! * [`backlog`] and [`chunks`]: where messages are, and which of them are settled
//! * [`blocks`]: all descriptors at one instant, to be walked without a lock
//! * [`delivery`]: who gets the next message, and what happens to those that come back
//! * [`removal`]: messages removed without an acknowledgement: expired, dropped, dead-lettered
//! * [`durable`]: what records change, and the state that a restart recovers
//! * [`replication`]: proposals, followers and snapshots
//!
//! [`topology`] has exchanges, bindings and routes, [`schedule`] the messages that wait for a time.

pub mod admission;
pub mod backlog;
pub mod blocks;
pub mod chunks;
pub mod delivery;
pub mod dense_map;
pub mod durable;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod header_value;
pub mod kept;
pub mod machine;
pub mod notes;
pub mod publisher_names;
pub mod queue;
pub mod removal;
pub mod replication;
pub mod schedule;
pub mod stream;
pub mod topology;

/// 64 cases for a property test; 256 with `POSTHOUSE_LONG=1`.
#[cfg(test)]
fn test_cases() -> proptest::test_runner::Config {
    let cases = if std::env::var_os("POSTHOUSE_LONG").is_some() { 256 } else { 64 };
    proptest::test_runner::Config::with_cases(cases)
}
