//! Why a packet is refused.

use crate::packet::Kind;
use crate::property::Property;
use crate::reason::Reason;

/// A malformed or invalid packet. The connection ends: in 5.0 with [`Self::reason`], in 3.x silently.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PacketError {
    /// The packet ends within a field.
    #[error("the packet ends within its {0}")]
    Truncated(&'static str),
    /// Bytes follow the last field.
    #[error("expected the end of {kind}, got {bytes} more bytes")]
    TrailingBytes {
        /// The packet.
        kind: Kind,
        /// The number of extra bytes.
        bytes: usize,
    },
    /// A length has too many bytes.
    #[error("expected a length of at most 4 bytes that is not longer than needed")]
    BadLength,
    /// Text is no UTF-8, or has U+0000.
    #[error("expected the {0} in UTF-8 without U+0000")]
    BadText(&'static str),
    /// The packet is larger than the receiver accepts.
    #[error("expected a packet of at most {max} bytes, got {bytes}")]
    TooLarge {
        /// Its size with the fixed header.
        bytes: usize,
        /// The largest size.
        max: usize,
    },
    /// There is no such packet in this version.
    #[error("expected a packet of types 1 to 15, got type {0}")]
    UnknownKind(u8),
    /// Reserved flags of the fixed header are wrong.
    #[error("expected the flags {expected:#06b} of {kind}, got {got:#06b}")]
    BadFlags {
        /// The packet.
        kind: Kind,
        /// The flags that the specification requires.
        expected: u8,
        /// The flags received.
        got: u8,
    },
    /// Reserved bits within the packet are set, or flags contradict each other.
    #[error("unexpected {field} {got:#010b}")]
    BadBits {
        /// The field.
        field: &'static str,
        /// The bits received.
        got: u8,
    },
    /// There is no such QoS.
    #[error("expected QoS 0, 1 or 2, got 3")]
    BadQos,
    /// The client speaks another protocol or version.
    #[error("expected MQTT 3.1, 3.1.1 or 5.0, got protocol level {0}")]
    UnknownVersion(u8),
    /// The first packet's protocol name is another one.
    #[error("expected the protocol name MQTT or MQIsdp")]
    UnknownProtocol,
    /// There is no such property, or not in this packet.
    #[error("unexpected property {id:#04x} in {place}")]
    UnknownProperty {
        /// Its identifier.
        id: u32,
        /// The packet.
        place: Kind,
    },
    /// A property is there twice.
    #[error("expected the property '{}' once", .0.name())]
    RepeatedProperty(Property),
    /// A property has a value that it must not have.
    #[error("invalid value {got} of the property '{}'", .property.name())]
    BadProperty {
        /// The property.
        property: Property,
        /// Its value.
        got: u32,
    },
    /// The packet has too many filters or user properties.
    #[error("expected at most {max} {what} in a packet")]
    TooMany {
        /// The name of the items.
        what: &'static str,
        /// The largest number.
        max: usize,
    },
    /// The reason code does not exist, or not in this packet.
    #[error("unexpected reason code {code:#04x} in {kind}")]
    BadReason {
        /// The packet.
        kind: Kind,
        /// The code received.
        code: u8,
    },
    /// A packet identifier is 0.
    #[error("expected a packet identifier from 1 to 65535 in {0}, got 0")]
    NoPacketId(Kind),
    /// A subscription without a topic filter.
    #[error("expected at least one topic filter in {0}")]
    NoFilters(Kind),
    /// A topic name is empty or has a wildcard.
    #[error("expected a topic name without wildcards, of at least one character")]
    BadTopicName,
    /// A topic filter is empty, or its wildcards are misplaced.
    #[error("expected a topic filter in which + and # stand for whole levels, # for the last")]
    BadTopicFilter,
    /// The packet must not come now, or not from this side.
    #[error("unexpected {0}")]
    Unexpected(Kind),
}

impl PacketError {
    /// Returns the reason code to send to the peer.
    pub fn reason(&self) -> Reason {
        match self {
            Self::TooLarge { .. } => Reason::PACKET_TOO_LARGE,
            Self::UnknownVersion(_) | Self::UnknownProtocol => Reason::UNSUPPORTED_VERSION,
            Self::BadProperty { property: Property::TopicAlias, .. } => Reason::TOPIC_ALIAS_INVALID,
            Self::BadTopicName => Reason::TOPIC_NAME_INVALID,
            Self::BadTopicFilter => Reason::TOPIC_FILTER_INVALID,
            Self::TooMany { .. } => Reason::QUOTA_EXCEEDED,
            Self::RepeatedProperty(_)
            | Self::BadProperty { .. }
            | Self::NoPacketId(_)
            | Self::NoFilters(_)
            | Self::Unexpected(_) => Reason::PROTOCOL_ERROR,
            _ => Reason::MALFORMED_PACKET,
        }
    }
}
