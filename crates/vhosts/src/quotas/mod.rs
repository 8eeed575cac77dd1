//! The accounts that publishers are charged to.

pub mod account;
mod shares;
pub mod stored;
