//! Small containers and the locks that all crates use.

pub mod rare;
pub mod recent;
