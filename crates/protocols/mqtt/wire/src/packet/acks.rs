//! CONNACK, the answers to PUBLISH, DISCONNECT and AUTH.

use super::{Kind, Version, put_packet, read_id};
use crate::errors::PacketError;
use crate::property::{Properties, Property, PropertyWriter, put_properties};
use crate::reason::Reason;
use crate::wire::Reader;

/// CONNACK
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ConnAck<'a> {
    /// Whether an earlier session is resumed.
    pub session_present: bool,
    /// Reason code of 5.0, or return code of 3.x.
    pub code: u8,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
}

impl<'a> ConnAck<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, version: Version) -> Result<Self, PacketError> {
        let flags = reader.u8("acknowledge flags")?;
        if flags > 1 {
            return Err(PacketError::BadBits { field: "acknowledge flags", got: flags });
        }
        let code = reader.u8("return code")?;
        let properties = match version {
            Version::V5 => {
                Reason::read(code, Kind::ConnAck)?;
                Properties::read(reader, Kind::ConnAck)?
            }
            _ => Properties::default(),
        };
        Ok(Self { session_present: flags == 1, code, properties })
    }
}

/// Appends a CONNACK. 3.x gets the closest return code, or no packet if there is none.
pub fn write_conn_ack(
    out: &mut Vec<u8>,
    version: Version,
    reason: Reason,
    session_present: bool,
    write: impl FnOnce(&mut PropertyWriter<'_>),
) {
    let flags = u8::from(session_present && !reason.is_error() && version > Version::V31);
    let code = match version {
        Version::V5 => Some(reason.of_conn_ack().code()),
        _ => reason.connect_return_code(),
    };
    let Some(code) = code else { return };
    put_packet(out, Kind::ConnAck.first_byte(), |out| {
        out.extend_from_slice(&[flags, code]);
        if version == Version::V5 {
            put_properties(out, write);
        }
    });
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Ack<'a> {
    /// Which of them.
    pub kind: Kind,
    /// The packet identifier of the message.
    pub id: u16,
    /// The result; success in 3.x.
    pub reason: Reason,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
}

impl<'a> Ack<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, kind: Kind, version: Version) -> Result<Self, PacketError> {
        let id = read_id(reader, kind)?;
        let (reason, properties) = read_result(reader, kind, version)?;
        Ok(Self { kind, id, reason, properties })
    }
}

/// Appends PUBACK, PUBREC, PUBREL or PUBCOMP. 3.x has no reason code.
#[inline]
pub fn write_ack(out: &mut Vec<u8>, kind: Kind, id: u16, version: Version, reason: Reason) {
    let [high, low] = id.to_be_bytes();
    match version {
        Version::V5 if reason != Reason::SUCCESS => {
            out.extend_from_slice(&[kind.first_byte(), 3, high, low, reason.code()]);
        }
        _ => out.extend_from_slice(&[kind.first_byte(), 2, high, low]),
    }
}

/// DISCONNECT or AUTH.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Disconnect<'a> {
    /// Which of the two.
    pub kind: Kind,
    /// Why; success in 3.x.
    pub reason: Reason,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
}

impl<'a> Disconnect<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, kind: Kind, version: Version) -> Result<Self, PacketError> {
        let (reason, properties) = read_result(reader, kind, version)?;
        Ok(Self { kind, reason, properties })
    }
}

/// Appends a DISCONNECT of 5.0, with a text for people unless it is empty.
pub fn write_disconnect(out: &mut Vec<u8>, reason: Reason, text: &str) {
    put_packet(out, Kind::Disconnect.first_byte(), |out| {
        if reason == Reason::SUCCESS && text.is_empty() {
            return;
        }
        out.push(reason.code());
        put_properties(out, |properties| properties.reason(text));
    });
}

/// Appends an AUTH: a step of a login by this method.
pub fn write_auth(out: &mut Vec<u8>, reason: Reason, method: &str, data: &[u8]) {
    put_packet(out, Kind::Auth.first_byte(), |out| {
        out.push(reason.code());
        put_properties(out, |properties| {
            properties.bytes(Property::AuthMethod, method.as_bytes());
            properties.bytes(Property::AuthData, data);
        });
    });
}

/// Reads a reason code and properties; trailing fields may be omitted.
fn read_result<'a>(
    reader: &mut Reader<'a>,
    kind: Kind,
    version: Version,
) -> Result<(Reason, Properties<'a>), PacketError> {
    if version < Version::V5 || reader.rest.is_empty() {
        return Ok((Reason::SUCCESS, Properties::default()));
    }
    let reason = Reason::read(reader.u8("reason code")?, kind)?;
    let properties = match reader.rest.is_empty() {
        true => Properties::default(),
        false => Properties::read(reader, kind)?,
    };
    Ok((reason, properties))
}
