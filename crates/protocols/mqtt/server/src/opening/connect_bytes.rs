//! A client's CONNECT packet, kept for its session settings and will.

use posthouse_mqtt::packet::{Connect, Packet, Version, next_frame};

use crate::failure::Failure;

/// Maximum size of CONNECT, which arrives before authentication. It has room for the largest will and password.
pub(crate) const CONNECT_BYTES_MAX: usize = 256 << 10;

/// A CONNECT packet that was read once, so that it can be read again.
#[derive(Debug)]
pub(crate) struct ConnectBytes(pub(crate) Box<[u8]>);

impl ConnectBytes {
    /// Reads the packet.
    pub(crate) fn read(&self) -> Result<Box<Connect<'_>>, Failure> {
        match next_frame(&self.0, CONNECT_BYTES_MAX)? {
            Some((frame, _)) => match frame.read(Version::V5)? {
                Packet::Connect(connect) => Ok(connect),
                _ => Err(Failure::expected_connect()),
            },
            None => Err(Failure::expected_connect()),
        }
    }
}
