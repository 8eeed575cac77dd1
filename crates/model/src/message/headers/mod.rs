//! Headers with a meaning for the broker, and how they are added to a publisher's own.

pub mod amendment;
pub mod deaths;
pub mod delay;
pub mod delivery_time;
pub mod entries;
pub mod group;
pub mod hops;
pub mod recurrence;
