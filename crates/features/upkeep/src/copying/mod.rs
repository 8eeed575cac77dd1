//! Snapshots of a replication group's queues, for nodes that need entries which the other nodes have purged.
//!
//! The leader records each queue's state between two entries. The messages follow, from memory or from segments, while
//! replication continues: any that are gone by then were removed by later entries, which the receiver also gets.
//! The receiver asks only for those that are in none of its own blocks.

mod assembly;
mod incoming;
pub(crate) mod numbers;
mod outgoing;
mod own;
pub(crate) mod parts;
mod space;
#[cfg(test)]
mod tests;

pub(super) use incoming::IncomingSnapshot;
pub(super) use outgoing::OutgoingSnapshot;
pub(super) use space::Promised;
