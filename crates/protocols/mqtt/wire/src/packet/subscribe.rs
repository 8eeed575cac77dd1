//! SUBSCRIBE, UNSUBSCRIBE and their answers.

use super::{Kind, Qos, Version, put_packet, read_id};
use crate::errors::PacketError;
use crate::property::{Properties, Property, PropertyWriter, put_properties};
use crate::reason::Reason;
use crate::wire::{Reader, put_binary};

/// Most topic filters that a packet may have. A client that reconnects may renew all its subscriptions in one.
pub const FILTERS_MAX: usize = 65_536;

/// Which retained messages a subscription gets when it is made.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RetainHandling {
    /// All.
    #[default]
    Send,
    /// All, unless the subscription existed.
    SendIfNew,
    /// None.
    Never,
}

/// The options of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SubscribeOptions {
    /// The highest QoS of its deliveries.
    pub qos: Qos,
    /// Messages of the client itself are left out.
    pub no_local: bool,
    /// Deliveries are marked as retained if their publisher wanted them to be.
    pub retain_as_published: bool,
    /// Which retained messages it gets.
    pub retain_handling: RetainHandling,
}

impl SubscribeOptions {
    /// Reads the options as a byte, as SUBSCRIBE has them.
    ///
    /// # Errors
    /// Reserved bits are set, or a part has no such value.
    pub fn read(byte: u8, version: Version) -> Result<Self, PacketError> {
        let reserved = if version == Version::V5 { 0b1100_0000 } else { 0b1111_1100 };
        let retain_handling = match byte >> 4 & 3 {
            0 => RetainHandling::Send,
            1 => RetainHandling::SendIfNew,
            _ => RetainHandling::Never,
        };
        if byte & reserved != 0 || byte >> 4 & 3 == 3 {
            return Err(PacketError::BadBits { field: "subscription options", got: byte });
        }
        Ok(Self {
            qos: Qos::read(byte & 3)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling,
        })
    }

    /// Encodes the options as a byte.
    pub fn byte(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | (self.retain_handling as u8) << 4
    }
}

/// SUBSCRIBE. Its topic filters are not checked yet: a bad one is refused alone.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Subscribe<'a> {
    /// The packet identifier.
    pub id: u16,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
    /// The filters to subscribe to.
    pub filters: Filters<'a>,
}

/// UNSUBSCRIBE
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Unsubscribe<'a> {
    /// The packet identifier.
    pub id: u16,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
    /// The filters to unsubscribe from, with default options.
    pub filters: Filters<'a>,
}

/// Topic filters with their options, checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filters<'a> {
    bytes: &'a [u8],
    /// Whether options follow each filter, and of which version; none in UNSUBSCRIBE.
    options_of: Option<Version>,
}

impl<'a> Filters<'a> {
    fn read(reader: &mut Reader<'a>, kind: Kind, options_of: Option<Version>) -> Result<Self, PacketError> {
        let filters = Self { bytes: reader.rest, options_of };
        let mut count = 0;
        while !reader.rest.is_empty() {
            filters.read_one(reader)?;
            count += 1;
        }
        match count {
            0 => Err(PacketError::NoFilters(kind)),
            1..=FILTERS_MAX => Ok(filters),
            _ => Err(PacketError::TooMany { what: "topic filters", max: FILTERS_MAX }),
        }
    }

    fn read_one(&self, reader: &mut Reader<'a>) -> Result<(&'a str, SubscribeOptions), PacketError> {
        let filter = reader.text("topic filter")?;
        let options = match self.options_of {
            Some(version) => SubscribeOptions::read(reader.u8("subscription options")?, version)?,
            None => SubscribeOptions::default(),
        };
        Ok((filter, options))
    }

    /// The filters in their order.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, SubscribeOptions)> {
        let mut reader = Reader { rest: self.bytes };
        std::iter::from_fn(move || self.read_one(&mut reader).ok())
    }
}

impl<'a> Subscribe<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, version: Version) -> Result<Self, PacketError> {
        let (id, properties) = read_head(reader, Kind::Subscribe, version)?;
        let filters = Filters::read(reader, Kind::Subscribe, Some(version))?;
        Ok(Self { id, properties, filters })
    }

    /// The subscription identifier, if there is one.
    pub fn subscription_id(&self) -> Option<u32> {
        self.properties.number(Property::SubscriptionId)
    }
}

impl<'a> Unsubscribe<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, version: Version) -> Result<Self, PacketError> {
        let (id, properties) = read_head(reader, Kind::Unsubscribe, version)?;
        let filters = Filters::read(reader, Kind::Unsubscribe, None)?;
        Ok(Self { id, properties, filters })
    }
}

fn read_head<'a>(
    reader: &mut Reader<'a>,
    kind: Kind,
    version: Version,
) -> Result<(u16, Properties<'a>), PacketError> {
    let id = read_id(reader, kind)?;
    let properties = match version {
        Version::V5 => Properties::read(reader, kind)?,
        _ => Properties::default(),
    };
    Ok((id, properties))
}

/// SUBACK or UNSUBACK.
#[derive(Clone, PartialEq, Debug)]
pub struct SubAck<'a> {
    /// Which of the two.
    pub kind: Kind,
    /// The packet identifier of the request.
    pub id: u16,
    /// Properties of 5.0.
    pub properties: Properties<'a>,
    /// One result for each filter; none in an UNSUBACK of 3.x.
    pub reasons: Vec<Reason>,
}

impl<'a> SubAck<'a> {
    pub(super) fn read(reader: &mut Reader<'a>, kind: Kind, version: Version) -> Result<Self, PacketError> {
        let (id, properties) = read_head(reader, kind, version)?;
        let codes = std::mem::take(&mut reader.rest);
        let reasons = codes.iter().map(|&code| Reason::read(code, kind)).collect::<Result<_, _>>()?;
        Ok(Self { kind, id, properties, reasons })
    }
}

/// Appends a SUBSCRIBE.
pub fn write_subscribe<'a>(
    out: &mut Vec<u8>,
    id: u16,
    version: Version,
    subscription_id: Option<u32>,
    filters: impl IntoIterator<Item = (&'a str, SubscribeOptions)>,
) {
    put_packet(out, Kind::Subscribe.first_byte(), |out| {
        put_head(out, id, version, |properties| {
            if let Some(id) = subscription_id {
                properties.number(Property::SubscriptionId, id);
            }
        });
        for (filter, options) in filters {
            put_binary(out, filter.as_bytes());
            out.push(options.byte());
        }
    });
}

/// Appends an UNSUBSCRIBE.
pub fn write_unsubscribe<'a>(
    out: &mut Vec<u8>,
    id: u16,
    version: Version,
    filters: impl IntoIterator<Item = &'a str>,
) {
    put_packet(out, Kind::Unsubscribe.first_byte(), |out| {
        put_head(out, id, version, |_| {});
        filters.into_iter().for_each(|filter| put_binary(out, filter.as_bytes()));
    });
}

/// Appends a SUBACK. 3.x has one code for all failures.
pub fn write_sub_ack(out: &mut Vec<u8>, id: u16, version: Version, reasons: &[Reason]) {
    put_packet(out, Kind::SubAck.first_byte(), |out| {
        put_head(out, id, version, |_| {});
        let code = |reason: &Reason| match version {
            Version::V5 => reason.code(),
            _ if reason.is_error() => Reason::UNSPECIFIED_ERROR.code(),
            _ => reason.code(),
        };
        out.extend(reasons.iter().map(code));
    });
}

/// Appends an UNSUBACK. 3.x has no reason codes.
pub fn write_unsub_ack(out: &mut Vec<u8>, id: u16, version: Version, reasons: &[Reason]) {
    put_packet(out, Kind::UnsubAck.first_byte(), |out| {
        put_head(out, id, version, |_| {});
        if version == Version::V5 {
            out.extend(reasons.iter().map(|reason| reason.code()));
        }
    });
}

fn put_head(out: &mut Vec<u8>, id: u16, version: Version, write: impl FnOnce(&mut PropertyWriter<'_>)) {
    out.extend_from_slice(&id.to_be_bytes());
    if version == Version::V5 {
        put_properties(out, write);
    }
}
