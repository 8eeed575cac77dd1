//! What the broker itself does about [databases](posthouse_vhosts::database). `posthouse_databases` has their threads.

mod declaring;
pub(crate) mod opening;
pub mod owner;
