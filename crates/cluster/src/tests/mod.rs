//! Logs of replication groups that crash at any moment, compared with a model; and groups of several nodes.

mod crashes;
pub(crate) mod frames;
mod groups;
mod machine;
mod model;
mod network;
mod recovery;
mod replicas;
mod simulated_disk;
#[cfg(test)]
pub(crate) mod simulation;
mod suite;

/// How many random runs a property test makes.
fn cases(short: u32, long: u32) -> u32 {
    if std::env::var_os("POSTHOUSE_LONG").is_some() { long } else { short }
}
