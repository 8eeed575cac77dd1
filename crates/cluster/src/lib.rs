//! Replication groups: nodes keep identical state by replicating a log of changes with Raft. openraft provides
//! consensus; this crate provides its log, as part of the data directory's single log.
//!
//! `log` has the groups' logs, and `replicas` runs openraft on them. `link` and `peers` have the connections between
//! nodes, `membership` the list of nodes, `placement` the nodes of each group, `shared` the group for definitions.
//! `lanes` and `consuming` are the protocols for publishing to and consuming from queues led by another node.

mod consensus;
pub mod consuming;
pub mod copying;
pub mod features;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod group;
pub mod lanes;
pub mod link;
pub mod log;
pub mod membership;
pub mod peers;
pub mod placement;
mod replicas;
pub mod shared;
pub mod size;
mod tasks;
#[cfg(test)]
mod tests;

pub use consensus::Wanted;
pub use link::body::Malformed;
pub use log::group_log::ReplicaLost;
pub use log::log_store::LogStore;
pub use log::logs::{LogOptions, Logs, Replay};
pub use replicas::{
    AddedGroups, Apply, GroupMembers, Lag, Members, Placed, RecoveredGroup, RecoveryError, ReplicaStatus,
    Replicas, ReplicasError, Role,
};
