//! RabbitMQ's stream protocol as bytes, and the parts of its sessions that need no broker. Numbers are big-endian:
//!
//! ```text
//! frame    size u32 | key u16 | version u16 | content        the size counts what follows it
//! request  correlation id u32 | fields                       a response has the key's highest bit set
//! response correlation id u32 | code u16 | fields
//! string   length i16 | bytes                                -1 is null
//! array    count u32 | elements
//! ```

pub mod arguments;
pub mod chunk;
pub mod credit;
pub mod entry;
pub mod group;
pub mod pack;
#[cfg(test)]
mod pack_tests;
pub mod packer;
pub mod publish;
pub mod request;
pub mod response;
#[cfg(test)]
mod tests;
pub mod wire;

/// The keys of commands.
#[expect(missing_docs, reason = "the protocol's names")]
pub mod key {
    pub const DECLARE_PUBLISHER: u16 = 1;
    pub const PUBLISH: u16 = 2;
    pub const PUBLISH_CONFIRM: u16 = 3;
    pub const PUBLISH_ERROR: u16 = 4;
    pub const QUERY_PUBLISHER_SEQUENCE: u16 = 5;
    pub const DELETE_PUBLISHER: u16 = 6;
    pub const SUBSCRIBE: u16 = 7;
    pub const DELIVER: u16 = 8;
    pub const CREDIT: u16 = 9;
    pub const STORE_OFFSET: u16 = 10;
    pub const QUERY_OFFSET: u16 = 11;
    pub const UNSUBSCRIBE: u16 = 12;
    pub const CREATE: u16 = 13;
    pub const DELETE: u16 = 14;
    pub const METADATA: u16 = 15;
    pub const METADATA_UPDATE: u16 = 16;
    pub const PEER_PROPERTIES: u16 = 17;
    pub const SASL_HANDSHAKE: u16 = 18;
    pub const SASL_AUTHENTICATE: u16 = 19;
    pub const TUNE: u16 = 20;
    pub const OPEN: u16 = 21;
    pub const CLOSE: u16 = 22;
    pub const HEARTBEAT: u16 = 23;
    pub const ROUTE: u16 = 24;
    pub const PARTITIONS: u16 = 25;
    pub const CONSUMER_UPDATE: u16 = 26;
    pub const EXCHANGE_COMMAND_VERSIONS: u16 = 27;
    pub const STREAM_STATS: u16 = 28;
    pub const CREATE_SUPER_STREAM: u16 = 29;
    pub const DELETE_SUPER_STREAM: u16 = 30;
    pub const RESOLVE_OFFSET_SPEC: u16 = 31;

    /// The highest key.
    pub const LAST: u16 = RESOLVE_OFFSET_SPEC;

    /// Added to the key of a request for its response.
    pub const RESPONSE: u16 = 0x8000;

    /// Returns the highest version of a command.
    pub fn max_version(key: u16) -> u16 {
        if matches!(key, PUBLISH | DELIVER) { 2 } else { 1 }
    }
}

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the protocol's names")]
pub enum Code {
    Ok = 1,
    StreamDoesNotExist = 2,
    SubscriptionIdAlreadyExists = 3,
    SubscriptionIdDoesNotExist = 4,
    StreamAlreadyExists = 5,
    StreamNotAvailable = 6,
    SaslMechanismNotSupported = 7,
    AuthenticationFailure = 8,
    SaslError = 9,
    VirtualHostAccessFailure = 12,
    UnknownFrame = 13,
    FrameTooLarge = 14,
    InternalError = 15,
    AccessRefused = 16,
    PreconditionFailed = 17,
    PublisherDoesNotExist = 18,
    NoOffset = 19,
    SaslCannotChangeMechanism = 20,
    SaslCannotChangeUsername = 21,
}

/// Why input ends its connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum FrameError {
    #[error("expected a frame of at most {max_bytes} bytes, got {bytes}")]
    TooLarge { bytes: u64, max_bytes: u32 },
    #[error("expected a known command, got the key {key:#06x} in version {version}")]
    Unknown { key: u16, version: u16 },
    #[error("expected {0}, got the end of the frame")]
    Short(&'static str),
    #[error("expected {0}, got other bytes")]
    Invalid(&'static str),
    #[error("expected at most {max} elements, got {count}")]
    TooMany { count: u32, max: u32 },
}

impl FrameError {
    /// Returns the code with which the connection is closed.
    pub fn code(&self) -> Code {
        if matches!(self, Self::TooLarge { .. }) { Code::FrameTooLarge } else { Code::UnknownFrame }
    }
}
