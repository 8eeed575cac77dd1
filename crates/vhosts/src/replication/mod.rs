//! Gathers the changes of replicated queues into the entries of their groups, and holds the state of each group.
//!
//! `posthouse_node` applies committed entries, and switches queues between leading and following.

pub mod batches;
pub mod bounds;
pub(crate) mod braking;
pub mod by_name;
pub mod gates;
pub mod groups;
pub mod ids;
pub(crate) mod joining;
pub mod lanes;
pub mod nodes;
pub mod of_cluster;
pub mod open_moves;
pub mod placement;
pub mod recorder;
pub mod seals;
