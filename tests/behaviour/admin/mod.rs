//! Operators' commands, policies and limits.

mod columns;
mod events;
mod firehose;
pub(crate) mod first_messages;
pub(crate) mod large_exports;
mod limits;
mod listings;
mod moving_messages;
mod policies;
mod policy_matching;
mod quotas;
mod skipped_policies;
