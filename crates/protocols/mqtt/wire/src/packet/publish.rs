//! PUBLISH.

use super::{Kind, Qos, Version, read_id};
use crate::errors::PacketError;
use crate::property::{Properties, Property};
use crate::topic;
use crate::wire::{Reader, put_binary, put_variable, variable_bytes};

const RETAIN: u8 = 1;
const DUP: u8 = 1 << 3;

/// A message.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Publish<'a> {
    /// All but its payload.
    pub head: PublishHead<'a>,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
    /// Its payload.
    pub payload: &'a [u8],
}

/// The fields before the properties of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishHead<'a> {
    /// The topic; empty when an alias stands for it.
    pub topic: &'a str,
    /// The QoS.
    pub qos: Qos,
    /// The packet identifier; 0 with QoS 0.
    pub id: u16,
    /// Whether it is retained, or was.
    pub retain: bool,
    /// Whether it may have been sent before.
    pub dup: bool,
}

impl PublishHead<'_> {
    /// Returns the size of the packet without its fixed header.
    #[inline]
    fn body_bytes(&self, version: Version, property_bytes: usize, payload_bytes: usize) -> usize {
        let id_bytes = if self.qos == Qos::AtMostOnce { 0 } else { 2 };
        let property_bytes = match version {
            Version::V5 => variable_bytes(property_bytes as u32) + property_bytes,
            _ => 0,
        };
        2 + self.topic.len() + id_bytes + property_bytes + payload_bytes
    }

    /// Returns the size of the packet with these sizes of properties and payload.
    #[inline]
    pub fn packet_bytes(&self, version: Version, property_bytes: usize, payload_bytes: usize) -> usize {
        let body_bytes = self.body_bytes(version, property_bytes, payload_bytes);
        1 + variable_bytes(body_bytes as u32) + body_bytes
    }
}

impl<'a> Publish<'a> {
    #[inline]
    pub(super) fn read(flags: u8, body: &'a [u8], version: Version) -> Result<Self, PacketError> {
        let qos = Qos::read(flags >> 1 & 3)?;
        let (retain, dup) = (flags & RETAIN != 0, flags & DUP != 0);
        if dup && qos == Qos::AtMostOnce && version > Version::V31 {
            // MQTT-3.3.1-2
            return Err(PacketError::BadFlags { kind: Kind::Publish, expected: flags & !DUP, got: flags });
        }
        let mut reader = Reader { rest: body };
        let name = reader.text("topic")?;
        let id = if qos == Qos::AtMostOnce { 0 } else { read_id(&mut reader, Kind::Publish)? };
        let properties = match version {
            Version::V5 => Properties::read(&mut reader, Kind::Publish)?,
            _ => Properties::default(),
        };
        let has_alias = || properties.number(Property::TopicAlias).is_some();
        if !(name.is_empty() && has_alias()) {
            topic::check_name(name)?;
        }
        Ok(Self { head: PublishHead { topic: name, qos, id, retain, dup }, properties, payload: reader.rest })
    }
}

/// Appends a PUBLISH without its payload, which has `payload_bytes`. `properties` are as [`PropertyWriter`] writes
/// them; 3.x has none.
///
/// [`PropertyWriter`]: crate::property::PropertyWriter
#[inline]
pub fn write_publish(
    out: &mut Vec<u8>,
    head: &PublishHead<'_>,
    version: Version,
    properties: &[u8],
    payload_bytes: usize,
) {
    let PublishHead { topic, qos, id, retain, dup } = *head;
    let flags = (qos as u8) << 1 | if retain { RETAIN } else { 0 } | if dup { DUP } else { 0 };
    out.push((Kind::Publish as u8) << 4 | flags);
    put_variable(out, head.body_bytes(version, properties.len(), payload_bytes) as u32);
    put_binary(out, topic.as_bytes());
    if qos != Qos::AtMostOnce {
        out.extend_from_slice(&id.to_be_bytes());
    }
    if version == Version::V5 {
        put_variable(out, properties.len() as u32);
        out.extend_from_slice(properties);
    }
}
