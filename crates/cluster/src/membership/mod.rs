//! The nodes of a cluster: how they form it, join it, and remember it.

pub mod directory;
pub mod first_member;
pub mod forming;
pub mod joining;
mod node_copies;
pub mod node_file;
pub mod removal;
pub mod survivor;
