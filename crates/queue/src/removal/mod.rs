//! How messages end: acknowledged, rejected, expired, dropped, purged or moved to another queue.

mod dead_letters;
mod expiry;
pub mod moves;
mod remove;
pub mod removed;
