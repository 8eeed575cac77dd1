//! Recognises ActiveMQ's client on a port that is not OpenWire's, where it would only report a broken connection.

use crate::Stream;

/// The bytes that follow the length of the client's first frame.
const SIGNATURE: &[u8] = b"\x01ActiveMQ";
const LENGTH_BYTES: usize = 4;

/// What the log says to such a client's operator.
pub const OPENWIRE_CURE: &str =
    "connect with tcp:// to the port of --openwire, or with ssl:// to that of --openwire-tls";

/// Whether the first bytes of a connection are those of OpenWire.
pub fn is_openwire(input: &[u8]) -> bool {
    input.get(LENGTH_BYTES..).is_some_and(|rest| rest.starts_with(SIGNATURE))
}

impl Stream {
    /// Waits for the first input, leaves it in the socket, and returns whether it [is OpenWire](is_openwire).
    pub async fn begins_with_openwire(&self) -> bool {
        let (Self::Tcp(socket), mut first) = (self, [0; LENGTH_BYTES + SIGNATURE.len()]) else {
            return false;
        };
        socket.peek(&mut first).await.is_ok_and(|bytes| is_openwire(&first[..bytes]))
    }
}
