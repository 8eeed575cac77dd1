//! STOMP 1.0, 1.1 and 1.2, in the dialects of RabbitMQ and ActiveMQ.
//!
//! [`frame`] reads frames in place, and [`write`](mod@write) writes them. The other modules say what a frame asks of
//! the broker, and how a stored message becomes a frame. There is no I/O, and no state of a session.

pub mod connect;
pub mod destination;
pub mod error;
mod escapes;
pub mod frame;
pub mod message;
pub mod send;
pub mod subscribe;
pub mod write;

/// A version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Version {
    /// 1.0, in which the frames CONNECT and CONNECTED of every version are written too. It has no escapes.
    V10,
    /// 1.1
    V11,
    /// 1.2
    V12,
}

impl Version {
    /// All of them, the oldest first.
    pub const ALL: [Self; 3] = [Self::V10, Self::V11, Self::V12];

    /// Returns it as headers have it.
    pub fn name(self) -> &'static str {
        match self {
            Self::V10 => "1.0",
            Self::V11 => "1.1",
            Self::V12 => "1.2",
        }
    }
}
