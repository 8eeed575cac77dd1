//! Quorum queues whose changes go through a replication group.
//!
//! Each such queue belongs to one group. Its changes are decided here as for any queue, but recorded for the
//! next entry of its group (`groups`) instead of in the log; `recorder` is the one place that knows the difference.
//! They are applied when the group has committed them (`apply`).
//!
//! A standalone node is the only member and leader of its groups. In a cluster, all nodes share the groups, and `roles`
//! switches queues between leading and following. A node that was away for too long gets a snapshot of the queues
//! (`copying`). A node without a replica of a group (`placement`) has its queues as followers that stay empty.

use std::num::NonZeroU16;

use posthouse_cluster::size::Size;

pub(crate) mod apply;
pub mod assignments;
pub(crate) mod bounds;
pub(crate) mod choosing;
pub(crate) mod copying;
mod gates;
pub(crate) mod groups;
mod growing;
pub(crate) mod joining;
pub mod lanes;
pub mod leader_work;
pub(crate) mod leaving;
pub mod placement;
pub(crate) mod recorder;
pub(crate) mod resizing;
pub(crate) mod roles;
pub mod sizing;
pub mod status;

/// The number of a replication group with queues, from 1.
pub type GroupId = NonZeroU16;

/// The groups that a cluster begins with: enough for each of three nodes to lead two, and few enough for each log entry
/// to batch many changes.
pub const FIRST_GROUPS: GroupId = GroupId::new(6).unwrap();

/// The most groups that a cluster can grow to, apart from the first of each [`Size`] and those of MQTT. Each has a
/// thread on every node, and heartbeats of its own.
pub const GROUPS_MAX: u16 = 30;

/// The numbers that groups can have.
pub(crate) fn possible_groups() -> impl Iterator<Item = u16> {
    (1..=GROUPS_MAX).chain(Size::ALL.into_iter().flat_map(Size::groups))
}
