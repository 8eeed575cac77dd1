//! Consumers on any node, also while the leader of their queue changes.

mod consuming;
mod delivery_limits;
mod fair_dispatch;
pub(super) mod leader_changes;
mod remote_consumers;
mod selectors;
