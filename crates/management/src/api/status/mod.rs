//! The broker's status and health, and problems that need an operator's attention.

pub(super) mod audit;
pub(super) mod backups;
pub(super) mod cluster_events;
mod cluster_problems;
pub(super) mod databases;
pub(super) mod events;
pub(super) mod features;
pub(super) mod health;
mod leftovers;
pub(super) mod limits;
pub(super) mod nodes;
pub(super) mod overview;
pub(super) mod problems;
pub(super) mod scrub;
pub(super) mod search;
pub(super) mod standbys;
pub(crate) mod tiering;
