//! Reason codes of 5.0, and the return codes of 3.x that stand for them.

use std::fmt;

use crate::errors::PacketError;
use crate::packet::Kind;

/// A reason code.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Reason(u8);

macro_rules! reasons {
    ($($constant:ident = $code:literal, $name:literal, [$($kind:ident),+];)+) => {
        impl Reason {
            $(#[doc = $name] pub const $constant: Self = Self($code);)+
        }

        /// Every code with its name and the packets that may have it, as bits of [`Kind`].
        const TABLE: &[(u8, &str, u16)] = &[$(($code, $name, $(Kind::$kind.bit())|+)),+];
    };
}

reasons! {
    SUCCESS = 0x00, "Success",
        [ConnAck, PubAck, PubRec, PubRel, PubComp, SubAck, UnsubAck, Disconnect, Auth];
    GRANTED_QOS_1 = 0x01, "Granted QoS 1", [SubAck];
    GRANTED_QOS_2 = 0x02, "Granted QoS 2", [SubAck];
    DISCONNECT_WITH_WILL = 0x04, "Disconnect with Will Message", [Disconnect];
    NO_MATCHING_SUBSCRIBERS = 0x10, "No matching subscribers", [PubAck, PubRec];
    NO_SUBSCRIPTION_EXISTED = 0x11, "No subscription existed", [UnsubAck];
    CONTINUE_AUTHENTICATION = 0x18, "Continue authentication", [Auth];
    RE_AUTHENTICATE = 0x19, "Re-authenticate", [Auth];
    UNSPECIFIED_ERROR = 0x80, "Unspecified error", [ConnAck, PubAck, PubRec, SubAck, UnsubAck, Disconnect];
    MALFORMED_PACKET = 0x81, "Malformed Packet", [ConnAck, Disconnect];
    PROTOCOL_ERROR = 0x82, "Protocol Error", [ConnAck, Disconnect];
    IMPLEMENTATION_SPECIFIC_ERROR = 0x83, "Implementation specific error",
        [ConnAck, PubAck, PubRec, SubAck, UnsubAck, Disconnect];
    UNSUPPORTED_VERSION = 0x84, "Unsupported Protocol Version", [ConnAck];
    CLIENT_ID_NOT_VALID = 0x85, "Client Identifier not valid", [ConnAck];
    BAD_USER_NAME_OR_PASSWORD = 0x86, "Bad User Name or Password", [ConnAck];
    NOT_AUTHORIZED = 0x87, "Not authorized", [ConnAck, PubAck, PubRec, SubAck, UnsubAck, Disconnect];
    SERVER_UNAVAILABLE = 0x88, "Server unavailable", [ConnAck];
    SERVER_BUSY = 0x89, "Server busy", [ConnAck, Disconnect];
    BANNED = 0x8a, "Banned", [ConnAck];
    SERVER_SHUTTING_DOWN = 0x8b, "Server shutting down", [Disconnect];
    BAD_AUTHENTICATION_METHOD = 0x8c, "Bad authentication method", [ConnAck, Disconnect];
    KEEP_ALIVE_TIMEOUT = 0x8d, "Keep Alive timeout", [Disconnect];
    SESSION_TAKEN_OVER = 0x8e, "Session taken over", [Disconnect];
    TOPIC_FILTER_INVALID = 0x8f, "Topic Filter invalid", [SubAck, UnsubAck, Disconnect];
    TOPIC_NAME_INVALID = 0x90, "Topic Name invalid", [ConnAck, PubAck, PubRec, Disconnect];
    PACKET_ID_IN_USE = 0x91, "Packet Identifier in use", [PubAck, PubRec, SubAck, UnsubAck];
    PACKET_ID_NOT_FOUND = 0x92, "Packet Identifier not found", [PubRel, PubComp];
    RECEIVE_MAXIMUM_EXCEEDED = 0x93, "Receive Maximum exceeded", [Disconnect];
    TOPIC_ALIAS_INVALID = 0x94, "Topic Alias invalid", [Disconnect];
    PACKET_TOO_LARGE = 0x95, "Packet too large", [ConnAck, Disconnect];
    MESSAGE_RATE_TOO_HIGH = 0x96, "Message rate too high", [Disconnect];
    QUOTA_EXCEEDED = 0x97, "Quota exceeded", [ConnAck, PubAck, PubRec, SubAck, Disconnect];
    ADMINISTRATIVE_ACTION = 0x98, "Administrative action", [Disconnect];
    PAYLOAD_FORMAT_INVALID = 0x99, "Payload format invalid", [ConnAck, PubAck, PubRec, Disconnect];
    RETAIN_NOT_SUPPORTED = 0x9a, "Retain not supported", [ConnAck, Disconnect];
    QOS_NOT_SUPPORTED = 0x9b, "QoS not supported", [ConnAck, Disconnect];
    USE_ANOTHER_SERVER = 0x9c, "Use another server", [ConnAck, Disconnect];
    SERVER_MOVED = 0x9d, "Server moved", [ConnAck, Disconnect];
    SHARED_SUBSCRIPTIONS_NOT_SUPPORTED = 0x9e, "Shared Subscriptions not supported", [SubAck, Disconnect];
    CONNECTION_RATE_EXCEEDED = 0x9f, "Connection rate exceeded", [ConnAck, Disconnect];
    MAXIMUM_CONNECT_TIME = 0xa0, "Maximum connect time", [Disconnect];
    SUBSCRIPTION_IDS_NOT_SUPPORTED = 0xa1, "Subscription Identifiers not supported", [SubAck, Disconnect];
    WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED = 0xa2, "Wildcard Subscriptions not supported", [SubAck, Disconnect];
}

impl Reason {
    /// Reads the code of a packet.
    ///
    /// # Errors
    /// There is no such code, or not in this packet.
    pub fn read(code: u8, kind: Kind) -> Result<Self, PacketError> {
        let known = TABLE.iter().any(|&(known, _, kinds)| known == code && kinds & kind.bit() != 0);
        if known { Ok(Self(code)) } else { Err(PacketError::BadReason { kind, code }) }
    }

    /// The code as a number.
    pub fn code(self) -> u8 {
        self.0
    }

    /// Whether it stands for a failure.
    pub fn is_error(self) -> bool {
        self.0 >= 0x80
    }

    /// The reason that a return code of 3.1 and 3.1.1 stands for.
    pub fn of_return_code(code: u8) -> Self {
        match code {
            0 => Self::SUCCESS,
            1 => Self::UNSUPPORTED_VERSION,
            2 => Self::CLIENT_ID_NOT_VALID,
            3 => Self::SERVER_UNAVAILABLE,
            4 => Self::BAD_USER_NAME_OR_PASSWORD,
            5 => Self::NOT_AUTHORIZED,
            _ => Self::UNSPECIFIED_ERROR,
        }
    }

    /// Returns the closest CONNACK return code of 3.1 and 3.1.1. There is none for a CONNECT that breaks the protocol:
    /// the connection is closed without a response (MQTT-3.1.4-1 of 3.1.1).
    pub fn connect_return_code(self) -> Option<u8> {
        Some(match self {
            Self::SUCCESS => 0,
            Self::UNSUPPORTED_VERSION => 1,
            Self::CLIENT_ID_NOT_VALID => 2,
            Self::BAD_USER_NAME_OR_PASSWORD => 4,
            Self::NOT_AUTHORIZED | Self::BAD_AUTHENTICATION_METHOD | Self::BANNED => 5,
            Self::MALFORMED_PACKET
            | Self::PROTOCOL_ERROR
            | Self::TOPIC_NAME_INVALID
            | Self::PACKET_TOO_LARGE => return None,
            _ => 3,
        })
    }

    /// Maps the reason to one that a 5.0 CONNACK may carry.
    pub(crate) fn of_conn_ack(self) -> Self {
        match Self::read(self.0, Kind::ConnAck) {
            Ok(reason) => reason,
            Err(_) if self == Self::SERVER_SHUTTING_DOWN => Self::SERVER_UNAVAILABLE,
            Err(_) => Self::UNSPECIFIED_ERROR,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = TABLE.iter().find(|(code, ..)| *code == self.0).map_or("unknown", |(_, name, _)| name);
        write!(f, "{name} ({:#04x})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_read_only_where_the_specification_has_them() {
        assert_eq!(Reason::read(0x10, Kind::PubAck), Ok(Reason::NO_MATCHING_SUBSCRIBERS));
        let (kind, code) = (Kind::PubComp, 0x10);
        assert_eq!(Reason::read(code, kind), Err(PacketError::BadReason { kind, code }));
        assert!(Reason::read(0x7f, Kind::Disconnect).is_err());
        assert_eq!(Reason::SESSION_TAKEN_OVER.to_string(), "Session taken over (0x8e)");
    }

    #[test]
    fn return_codes_stand_for_reasons() {
        for code in 0..=5 {
            assert_eq!(Reason::of_return_code(code).connect_return_code(), Some(code));
        }
        assert!(Reason::of_return_code(6).is_error());
    }

    #[test]
    fn table_is_sorted_and_without_repetition() {
        assert!(TABLE.is_sorted_by(|(a, ..), (b, ..)| a < b));
    }
}
