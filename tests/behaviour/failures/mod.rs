//! Messages that consumers fail on: retries, limits and dead letters.

mod dead_letters;
mod delayed_retries;
mod delivery_limit;
mod full_targets;
