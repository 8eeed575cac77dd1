//! CONNACK: what the server agrees to.

use super::ClientError;
use crate::bridge::path::{BROKER_ID, BrokerId};
use crate::packet::{ConnAck, PACKET_BYTES_MAX, Qos, Version};
use crate::property::{Properties, Property};
use crate::reason::Reason;

/// A server's limits and capabilities. 3.x cannot express most of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Terms {
    /// Whether an earlier session is resumed.
    pub session_present: bool,
    /// Maximum unacknowledged messages with QoS 1 or 2.
    pub receive_max: u16,
    /// The highest QoS.
    pub qos_max: Qos,
    /// Whether it retains messages.
    pub retains: bool,
    /// The largest packet.
    pub packet_bytes_max: usize,
    /// The server's override of the keep alive in CONNECT, in seconds.
    pub keep_alive_s: Option<u16>,
    /// The highest topic alias.
    pub topic_alias_max: u16,
    /// The identity of a Posthouse broker, if CONNECT asked for it.
    pub broker_id: Option<BrokerId>,
}

impl Terms {
    /// Reads the terms from CONNACK.
    ///
    /// # Errors
    /// The server refuses the connection.
    pub fn read(ack: &ConnAck<'_>, version: Version) -> Result<Self, ClientError> {
        let properties = ack.properties;
        let reason = match version {
            Version::V5 => Reason::read(ack.code, crate::packet::Kind::ConnAck)?,
            _ => Reason::of_return_code(ack.code),
        };
        if reason.is_error() {
            return Err(ClientError::Refused { reason, text: text(properties) });
        }
        let number = |property| properties.number(property);
        let small = |property| number(property).and_then(|number| u16::try_from(number).ok());
        Ok(Self {
            session_present: ack.session_present,
            receive_max: small(Property::ReceiveMaximum).unwrap_or(u16::MAX),
            qos_max: match number(Property::MaximumQos) {
                Some(0) => Qos::AtMostOnce,
                Some(_) => Qos::AtLeastOnce,
                None => Qos::ExactlyOnce,
            },
            retains: number(Property::RetainAvailable) != Some(0),
            packet_bytes_max: number(Property::MaximumPacketSize)
                .map_or(PACKET_BYTES_MAX, |max| PACKET_BYTES_MAX.min(max as usize)),
            keep_alive_s: small(Property::ServerKeepAlive),
            topic_alias_max: small(Property::TopicAliasMaximum).unwrap_or(0),
            broker_id: properties.user(BROKER_ID).and_then(BrokerId::read),
        })
    }
}

/// Returns the reason string, or an empty one.
pub(super) fn text(properties: Properties<'_>) -> String {
    properties.text(Property::ReasonString).unwrap_or_default().to_owned()
}
