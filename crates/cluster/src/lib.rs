//! Replication groups: nodes keep identical state by replicating a log of changes with Raft. openraft provides
//! consensus; this crate provides its log, as part of the data directory's single log.
//!
//! `entry` defines the types, `record` their encoding, `group_log` one group's log as data, `logs` all of them on the
//! disk. `log_store` and `group` connect them with openraft, and `replicas` runs it for a node without peers. `link`
//! has the connections between nodes. `lanes` and `consuming` are the protocols for publishing to and consuming from
//! queues led by another node.

mod consensus;
pub mod consuming;
pub mod copying;
pub mod group;
pub mod lanes;
pub mod link;
pub mod log;
pub mod membership;
pub mod peers;
mod replicas;
pub mod shared;
#[cfg(test)]
mod tests;

pub use consensus::Wanted;
pub use link::body::Malformed;
pub use log::group_log::ReplicaLost;
pub use log::log_store::LogStore;
pub use log::logs::{LogOptions, Logs, Replay};
pub use replicas::{Apply, Members, Replicas, ReplicasError, Role};
