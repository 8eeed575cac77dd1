//! Packets: finding them in a stream of bytes, and reading what is in them.

mod acks;
mod connect;
mod publish;
mod subscribe;
#[cfg(test)]
mod tests;

use std::fmt;

use crate::errors::PacketError;
use crate::wire::{Reader, VARIABLE_MAX, put_with_length, read_variable};

pub use acks::{Ack, ConnAck, Disconnect, write_ack, write_auth, write_conn_ack, write_disconnect};
pub use connect::{Connect, Login, Will, write_connect};
pub use publish::{Publish, PublishHead, write_publish};
pub use subscribe::{
    FILTERS_MAX, Filters, RetainHandling, SubAck, Subscribe, SubscribeOptions, Unsubscribe, write_sub_ack,
    write_subscribe, write_unsub_ack, write_unsubscribe,
};

/// A version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Version {
    /// 3.1
    V31,
    /// 3.1.1
    V311,
    /// 5.0
    V5,
}

/// Quality of service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Qos {
    /// At most once.
    #[default]
    AtMostOnce,
    /// At least once.
    AtLeastOnce,
    /// Exactly once.
    ExactlyOnce,
}

impl Qos {
    /// Reads the number of a QoS.
    ///
    /// # Errors
    /// It is 3 or more.
    pub fn read(number: u8) -> Result<Self, PacketError> {
        match number {
            0 => Ok(Self::AtMostOnce),
            1 => Ok(Self::AtLeastOnce),
            2 => Ok(Self::ExactlyOnce),
            _ => Err(PacketError::BadQos),
        }
    }
}

/// A packet's type, as the fixed header has it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Kind {
    /// Not a packet: the will within CONNECT, which has properties of its own.
    Will = 0,
    /// CONNECT
    Connect = 1,
    /// CONNACK
    ConnAck = 2,
    /// PUBLISH
    Publish = 3,
    /// PUBACK
    PubAck = 4,
    /// PUBREC
    PubRec = 5,
    /// PUBREL
    PubRel = 6,
    /// PUBCOMP
    PubComp = 7,
    /// SUBSCRIBE
    Subscribe = 8,
    /// SUBACK
    SubAck = 9,
    /// UNSUBSCRIBE
    Unsubscribe = 10,
    /// UNSUBACK
    UnsubAck = 11,
    /// PINGREQ
    PingReq = 12,
    /// PINGRESP
    PingResp = 13,
    /// DISCONNECT
    Disconnect = 14,
    /// AUTH
    Auth = 15,
}

impl Kind {
    const ALL: [Self; 15] = [
        Self::Connect,
        Self::ConnAck,
        Self::Publish,
        Self::PubAck,
        Self::PubRec,
        Self::PubRel,
        Self::PubComp,
        Self::Subscribe,
        Self::SubAck,
        Self::Unsubscribe,
        Self::UnsubAck,
        Self::PingReq,
        Self::PingResp,
        Self::Disconnect,
        Self::Auth,
    ];

    /// Its bit in a set of them.
    pub(crate) const fn bit(self) -> u16 {
        1 << self as u8
    }

    /// The flags that the fixed header must have, except in PUBLISH.
    fn flags(self) -> u8 {
        match self {
            Self::PubRel | Self::Subscribe | Self::Unsubscribe => 0b0010,
            _ => 0,
        }
    }

    /// The first byte of a packet without flags of its own.
    fn first_byte(self) -> u8 {
        (self as u8) << 4 | self.flags()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Will => "the will",
            Self::Connect => "CONNECT",
            Self::ConnAck => "CONNACK",
            Self::Publish => "PUBLISH",
            Self::PubAck => "PUBACK",
            Self::PubRec => "PUBREC",
            Self::PubRel => "PUBREL",
            Self::PubComp => "PUBCOMP",
            Self::Subscribe => "SUBSCRIBE",
            Self::SubAck => "SUBACK",
            Self::Unsubscribe => "UNSUBSCRIBE",
            Self::UnsubAck => "UNSUBACK",
            Self::PingReq => "PINGREQ",
            Self::PingResp => "PINGRESP",
            Self::Disconnect => "DISCONNECT",
            Self::Auth => "AUTH",
        })
    }
}

/// A packet.
#[derive(Clone, PartialEq, Debug)]
pub enum Packet<'a> {
    /// CONNECT, which sets the version of all later packets.
    Connect(Box<Connect<'a>>),
    /// CONNACK
    ConnAck(ConnAck<'a>),
    /// PUBLISH
    Publish(Publish<'a>),
    /// PUBACK, PUBREC, PUBREL or PUBCOMP
    Ack(Ack<'a>),
    /// SUBSCRIBE
    Subscribe(Subscribe<'a>),
    /// SUBACK or UNSUBACK
    SubAck(SubAck<'a>),
    /// UNSUBSCRIBE
    Unsubscribe(Unsubscribe<'a>),
    /// PINGREQ
    PingReq,
    /// PINGRESP
    PingResp,
    /// DISCONNECT, or AUTH with its properties
    Disconnect(Disconnect<'a>),
}

/// A complete packet that is not decoded yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// Its type.
    pub kind: Kind,
    /// The lower half of its first byte.
    pub flags: u8,
    /// The bytes after the fixed header.
    pub body: &'a [u8],
}

/// Finds the packet at the start of `input`, and its length; `None` if it is incomplete.
///
/// # Errors
/// Its type or length is malformed, or it has more than `max` bytes: that is known before it is there.
#[inline]
pub fn next_frame(input: &[u8], max: usize) -> Result<Option<(Frame<'_>, usize)>, PacketError> {
    let Some((&first, rest)) = input.split_first() else { return Ok(None) };
    let index = usize::from(first >> 4).wrapping_sub(1);
    let kind = *Kind::ALL.get(index).ok_or(PacketError::UnknownKind(first >> 4))?;
    let Some((length, length_bytes)) = read_variable(rest)? else { return Ok(None) };
    let head = 1 + length_bytes;
    let bytes = head + length as usize;
    if bytes > max {
        return Err(PacketError::TooLarge { bytes, max });
    }
    let Some(body) = input.get(head..bytes) else { return Ok(None) };
    Ok(Some((Frame { kind, flags: first & 0x0f, body }, bytes)))
}

impl<'a> Frame<'a> {
    /// Decodes the packet. All but CONNECT are read in the `version` that CONNECT has set.
    ///
    /// # Errors
    /// It is malformed, or breaks a rule that can be seen in it alone.
    #[inline]
    pub fn read(self, version: Version) -> Result<Packet<'a>, PacketError> {
        if self.kind == Kind::Publish {
            return Publish::read(self.flags, self.body, version).map(Packet::Publish);
        }
        self.check_flags(version)?;
        let Self { kind, body, .. } = self;
        let mut reader = Reader { rest: body };
        let packet = match kind {
            Kind::Connect => Packet::Connect(Box::new(Connect::read(&mut reader)?)),
            Kind::ConnAck => Packet::ConnAck(ConnAck::read(&mut reader, version)?),
            Kind::PubAck | Kind::PubRec | Kind::PubRel | Kind::PubComp => {
                Packet::Ack(Ack::read(&mut reader, kind, version)?)
            }
            Kind::Subscribe => Packet::Subscribe(Subscribe::read(&mut reader, version)?),
            Kind::SubAck | Kind::UnsubAck => Packet::SubAck(SubAck::read(&mut reader, kind, version)?),
            Kind::Unsubscribe => Packet::Unsubscribe(Unsubscribe::read(&mut reader, version)?),
            Kind::PingReq => Packet::PingReq,
            Kind::PingResp => Packet::PingResp,
            Kind::Auth if version < Version::V5 => return Err(PacketError::UnknownKind(kind as u8)),
            Kind::Disconnect | Kind::Auth => {
                Packet::Disconnect(Disconnect::read(&mut reader, kind, version)?)
            }
            Kind::Will | Kind::Publish => return Err(PacketError::UnknownKind(kind as u8)),
        };
        match reader.rest.len() {
            0 => Ok(packet),
            bytes => Err(PacketError::TrailingBytes { kind, bytes }),
        }
    }

    /// The version of a CONNECT, however malformed the rest of it is.
    pub fn connect_version(self) -> Option<Version> {
        connect::read_version(&mut Reader { rest: self.body }).ok().map(|(version, _)| version)
    }

    /// Refuses reserved flags (MQTT-2.2.2-2 of 3.1.1, 2.1.3-1 of 5.0).
    fn check_flags(self, version: Version) -> Result<(), PacketError> {
        let expected = self.kind.flags();
        // In 3.1 these packets have a QoS and may be marked as repeated.
        let ignored = if version == Version::V31 { 0b1000 } else { 0 };
        if self.flags & !ignored == expected {
            return Ok(());
        }
        Err(PacketError::BadFlags { kind: self.kind, expected, got: self.flags })
    }
}

/// Appends a packet whose first byte is `first`, and whose body `write` writes.
fn put_packet(out: &mut Vec<u8>, first: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(first);
    put_with_length(out, write);
}

/// Appends PINGREQ.
pub fn write_ping(out: &mut Vec<u8>) {
    out.extend_from_slice(&[Kind::PingReq.first_byte(), 0]);
}

/// Appends PINGRESP.
pub fn write_pong(out: &mut Vec<u8>) {
    out.extend_from_slice(&[Kind::PingResp.first_byte(), 0]);
}

/// The largest packet that the protocol allows.
pub const PACKET_BYTES_MAX: usize = VARIABLE_MAX as usize + 5;

/// Reads a packet identifier.
fn read_id(reader: &mut Reader<'_>, kind: Kind) -> Result<u16, PacketError> {
    match reader.u16("packet identifier")? {
        0 => Err(PacketError::NoPacketId(kind)),
        id => Ok(id),
    }
}
