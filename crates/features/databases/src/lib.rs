//! The threads of [databases](posthouse_vhosts::database). `posthouse_database` has the SQL.
//!
//! One thread per database (`keeper`) claims it, reads its queues (`loading`), commits their records (`writer`, `rows`)
//! and publishes its outbox (`outbox`).

mod alone;
pub mod epochs;
pub mod expected;
mod keeper;
mod loading;
mod outbox;
mod rows;
mod writer;

pub use keeper::start;
