//! Backups, standbys and tiered streams of a cluster.

mod backups;
mod standbys;
mod tiered;
mod tiered_losses;
mod tiering;
