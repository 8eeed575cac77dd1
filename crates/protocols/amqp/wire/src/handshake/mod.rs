//! The opening of a connection: protocol header, properties of both peers, and tuning.

pub mod client;
pub mod peer_properties;
pub mod protocol_header;
pub mod tune;
