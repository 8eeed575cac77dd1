//! Transactions that span nodes and replication groups.

mod commit_phases;
pub(super) mod copied_commits;
mod transactions;
