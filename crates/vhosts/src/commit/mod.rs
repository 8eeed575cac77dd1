//! What a log stores of transactions that span several logs. `posthouse_node` runs their protocol.

pub mod attached;
pub mod book;
pub mod parts;
