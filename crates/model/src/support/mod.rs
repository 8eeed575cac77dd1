//! Small containers and a sort that all crates use.

pub mod rare;
pub mod recent;
pub mod sort;
