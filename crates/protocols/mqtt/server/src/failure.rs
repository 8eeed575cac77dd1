//! Why a connection ends with an error, or a request is refused.

use std::fmt;

use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_mqtt::errors::PacketError;
use posthouse_mqtt::reason::Reason;

/// Maximum size of a CONNACK or DISCONNECT without its reason string.
const AROUND_TEXT_BYTES: usize = 12;

/// Why a connection ends with an error.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The reason code for a 5.0 client.
    pub(super) reason: Reason,
    /// The reason string.
    pub(super) text: String,
    /// Details for the log only.
    pub(super) aside: String,
}

impl Failure {
    pub(super) fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into(), aside: String::new() }
    }

    /// Creates the failure for a required packet that exceeds the client's maximum packet size.
    pub(super) fn too_large(bytes: usize) -> Self {
        Self::new(
            Reason::PACKET_TOO_LARGE,
            format!("expected a client that accepts packets of {bytes} bytes"),
        )
    }

    /// Returns the reason string, or "" if it would make CONNACK or DISCONNECT too large for the client.
    pub(super) fn text_within(&self, packet_bytes_max: usize) -> &str {
        if self.text.len() + AROUND_TEXT_BYTES <= packet_bytes_max { &self.text } else { "" }
    }

    /// Creates the failure for a first packet that is not CONNECT.
    pub(super) fn expected_connect() -> Self {
        Self::new(Reason::PROTOCOL_ERROR, "expected CONNECT first")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.reason, self.text, self.aside)
    }
}

impl From<PacketError> for Failure {
    fn from(error: PacketError) -> Self {
        Self::new(error.reason(), error.to_string())
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        Self::new(reason_of(&error), error.to_string())
    }
}

/// Maps a broker error to a reason code.
fn reason_of(error: &BrokerError) -> Reason {
    match (error, error.kind()) {
        (BrokerError::Shutdown, _) => Reason::SERVER_SHUTTING_DOWN,
        (BrokerError::Drained | BrokerError::Paused, _) => Reason::USE_ANOTHER_SERVER,
        (BrokerError::TokenExpired, _) => Reason::MAXIMUM_CONNECT_TIME,
        (BrokerError::MessageTooLarge { .. } | BrokerError::HeadersTooLarge { .. }, _) => {
            Reason::PACKET_TOO_LARGE
        }
        (BrokerError::InvalidBody { .. }, _) => Reason::PAYLOAD_FORMAT_INVALID,
        // Do not reveal which virtual hosts exist.
        (BrokerError::VhostNotFound(_), _) | (_, ErrorKind::Refused) => Reason::NOT_AUTHORIZED,
        (_, ErrorKind::Limit) => Reason::QUOTA_EXCEEDED,
        (_, ErrorKind::Closed) => Reason::ADMINISTRATIVE_ACTION,
        _ => Reason::IMPLEMENTATION_SPECIFIC_ERROR,
    }
}
