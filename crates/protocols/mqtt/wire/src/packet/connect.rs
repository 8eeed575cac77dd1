//! CONNECT.

use super::PACKET_BYTES_MAX;
use super::{Kind, Qos, Version, put_packet};
use crate::errors::PacketError;
use crate::property::{Properties, Property, PropertyWriter, put_properties};
use crate::topic;
use crate::wire::{Reader, put_binary};

const RESERVED: u8 = 1;
const CLEAN: u8 = 1 << 1;
const WILL: u8 = 1 << 2;
const WILL_RETAIN: u8 = 1 << 5;
const PASSWORD: u8 = 1 << 6;
const USER_NAME: u8 = 1 << 7;

/// The bridge flag in the protocol level.
const BRIDGE: u8 = 1 << 7;

/// The first packet of a connection.
#[derive(Clone, PartialEq, Debug)]
pub struct Connect<'a> {
    /// The version that the client speaks.
    pub version: Version,
    /// Whether the client is a bridge: a broker that does not want its own messages back, and wants the retain flag
    /// preserved. Mosquitto signals this in the highest bit of the protocol level.
    pub is_bridge: bool,
    /// Whether a former session is discarded.
    pub clean: bool,
    /// Seconds between two packets of the client; 0 for any time.
    pub keep_alive_s: u16,
    /// The client identifier; empty when the server is to choose one.
    pub client_id: &'a str,
    /// Published when the client vanishes.
    pub will: Option<Will<'a>>,
    /// User name and password.
    pub login: Login<'a>,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
}

/// A client's credentials.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Login<'a> {
    /// The user name.
    pub user: Option<&'a str>,
    /// The password, which may be any bytes.
    pub password: Option<&'a [u8]>,
}

impl std::fmt::Debug for Login<'_> {
    /// Without the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A message that is published when its client vanishes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Will<'a> {
    /// Its topic.
    pub topic: &'a str,
    /// Its payload.
    pub payload: &'a [u8],
    /// Its QoS.
    pub qos: Qos,
    /// Whether it is retained.
    pub retain: bool,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
}

impl<'a> Connect<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, PacketError> {
        let (version, is_bridge) = read_version(reader)?;
        let flags = reader.u8("connect flags")?;
        check_flags(flags, version)?;
        let keep_alive_s = reader.u16("keep alive")?;
        let properties = match version {
            Version::V5 => Properties::read(reader, Kind::Connect)?,
            _ => Properties::default(),
        };
        let client_id = reader.text("client identifier")?;
        let will = if flags & WILL != 0 { Some(Will::read(reader, flags, version)?) } else { None };
        let user = if flags & USER_NAME != 0 { Some(reader.text("user name")?) } else { None };
        let password = if flags & PASSWORD != 0 { Some(reader.binary("password")?) } else { None };
        let (clean, login) = (flags & CLEAN != 0, Login { user, password });
        Ok(Self { version, is_bridge, clean, keep_alive_s, client_id, will, login, properties })
    }

    /// The largest packet that the client accepts.
    pub fn packet_bytes_max(&self) -> usize {
        let wanted = self.properties.number(Property::MaximumPacketSize);
        wanted.map_or(PACKET_BYTES_MAX, |max| PACKET_BYTES_MAX.min(max as usize))
    }
}

/// Reads the version at the start of a CONNECT, and whether the client is a bridge.
pub(super) fn read_version(reader: &mut Reader<'_>) -> Result<(Version, bool), PacketError> {
    let protocol = reader.text("protocol name")?;
    let level = reader.u8("protocol level")?;
    let version = match (protocol, level & !BRIDGE) {
        ("MQIsdp", 3) => Version::V31,
        ("MQTT", 4) => Version::V311,
        ("MQTT", 5) => Version::V5,
        ("MQTT" | "MQIsdp", _) => return Err(PacketError::UnknownVersion(level)),
        _ => return Err(PacketError::UnknownProtocol),
    };
    Ok((version, level & BRIDGE != 0))
}

fn check_flags(flags: u8, version: Version) -> Result<(), PacketError> {
    let bad = |field| Err(PacketError::BadBits { field, got: flags });
    if flags & RESERVED != 0 && version > Version::V31 {
        return bad("reserved connect flag");
    }
    if flags & WILL == 0 && flags & (WILL_RETAIN | 0b11 << 3) != 0 {
        return bad("flags of a will without a will");
    }
    if version == Version::V311 && flags & (USER_NAME | PASSWORD) == PASSWORD {
        return bad("password without a user name");
    }
    Ok(())
}

impl<'a> Will<'a> {
    fn read(reader: &mut Reader<'a>, flags: u8, version: Version) -> Result<Self, PacketError> {
        let qos = Qos::read(flags >> 3 & 3)?;
        let properties = match version {
            Version::V5 => Properties::read(reader, Kind::Will)?,
            _ => Properties::default(),
        };
        let name = reader.text("will topic")?;
        topic::check_name(name)?;
        let payload = reader.binary("will payload")?;
        Ok(Self { topic: name, payload, qos, retain: flags & WILL_RETAIN != 0, properties })
    }
}

/// Appends a CONNECT.
pub fn write_connect(out: &mut Vec<u8>, connect: &Connect<'_>) {
    let Connect { version, is_bridge, clean, keep_alive_s, client_id, will, login, properties } = connect;
    let (protocol, level) = match version {
        Version::V31 => ("MQIsdp", 3),
        Version::V311 => ("MQTT", 4),
        Version::V5 => ("MQTT", 5),
    };
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = flag(*clean, CLEAN)
        | flag(login.user.is_some(), USER_NAME)
        | flag(login.password.is_some(), PASSWORD)
        | will.as_ref().map_or(0, |will| WILL | (will.qos as u8) << 3 | flag(will.retain, WILL_RETAIN));
    let put = |out: &mut Vec<u8>, properties: &Properties<'_>| {
        if *version == Version::V5 {
            put_properties(out, |writer: &mut PropertyWriter<'_>| writer.all(*properties));
        }
    };
    put_packet(out, Kind::Connect.first_byte(), |out| {
        put_binary(out, protocol.as_bytes());
        out.extend_from_slice(&[level | flag(*is_bridge, BRIDGE), flags]);
        out.extend_from_slice(&keep_alive_s.to_be_bytes());
        put(out, properties);
        put_binary(out, client_id.as_bytes());
        if let Some(will) = will {
            put(out, &will.properties);
            put_binary(out, will.topic.as_bytes());
            put_binary(out, will.payload);
        }
        login.user.into_iter().for_each(|user| put_binary(out, user.as_bytes()));
        login.password.into_iter().for_each(|password| put_binary(out, password));
    });
}
