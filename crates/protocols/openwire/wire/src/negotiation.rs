//! The first frame of each end, and what the two agree on.

use crate::fields::{Field, Reader, Writer, push_sized};
use crate::primitives::{MapWriter, Primitive, read_map};
use crate::{Text, WireError};

const MAGIC: &[u8; 8] = b"ActiveMQ";

/// ActiveMQ's defaults.
const MAX_INACTIVITY_MS: u64 = 30_000;
const INITIAL_DELAY_MS: u64 = 10_000;

const MAX_INACTIVITY: &str = "MaxInactivityDuration";
/// The misspelling is the protocol's.
const INITIAL_DELAY: &str = "MaxInactivityDurationInitalDelay";
const MAX_FRAME_SIZE: &str = "MaxFrameSize";
const PROVIDER_NAME: &str = "ProviderName";
const PROVIDER_VERSION: &str = "ProviderVersion";
const PLATFORM_DETAILS: &str = "PlatformDetails";
const HOST: &str = "Host";

/// The options of the encoding, all of which this end declines.
const OPTIONS: [&str; 4] =
    ["TightEncodingEnabled", "CacheEnabled", "StackTraceEnabled", "SizePrefixDisabled"];

/// A version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version(pub u8);

impl Version {
    /// That of ActiveMQ 5.6, and of its client for C++.
    pub const OLDEST: Self = Self(9);
    /// That of ActiveMQ 5.14 and later.
    pub const NEWEST: Self = Self(12);
}

/// What one end can do and wants. It is the same in all versions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WireFormatInfo<'a> {
    /// The newest version that it speaks.
    pub version: i32,
    /// After this time without a frame it ends the connection; 0 for never.
    pub max_inactivity_ms: u64,
    /// The time before it begins to watch for that.
    pub initial_delay_ms: u64,
    /// The largest frame that it takes; 0 for any.
    pub max_frame_bytes: u64,
    /// The name of its product.
    pub provider_name: Option<Text<'a>>,
    /// The release of that.
    pub provider_version: Option<Text<'a>>,
    /// What it runs on.
    pub platform: Option<Text<'a>>,
    /// The host in the address that a client has connected to.
    pub host: Option<Text<'a>>,
}

/// What holds for a connection. Each end works it out by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Terms {
    /// The version of all further frames.
    pub version: Version,
    /// After this time without a frame, either end gives the other up; 0 for never.
    pub max_inactivity_ms: u64,
    /// The time before they begin to watch for that.
    pub initial_delay_ms: u64,
    /// The largest frame; 0 for any.
    pub max_frame_bytes: u64,
}

impl<'a> WireFormatInfo<'a> {
    /// Returns what the broker offers.
    pub fn of_broker(max_frame_bytes: usize, release: &'a str) -> Self {
        Self {
            version: Version::NEWEST.0.into(),
            max_inactivity_ms: MAX_INACTIVITY_MS,
            initial_delay_ms: INITIAL_DELAY_MS,
            max_frame_bytes: max_frame_bytes as u64,
            provider_name: Some("Posthouse".into()),
            provider_version: Some(release.into()),
            ..Self::default()
        }
    }

    /// Returns what this end and its peer agree on.
    ///
    /// # Errors
    /// They have no version in common.
    pub fn negotiate(&self, peer: &WireFormatInfo<'_>) -> Result<Terms, WireError> {
        let number = self.version.min(peer.version);
        let version = u8::try_from(number).ok().map(Version);
        let version = version.filter(|version| (Version::OLDEST..=Version::NEWEST).contains(version));
        let limits = [self.max_frame_bytes, peer.max_frame_bytes];
        Ok(Terms {
            version: version.ok_or(WireError::Version(number))?,
            max_inactivity_ms: self.max_inactivity_ms.min(peer.max_inactivity_ms),
            initial_delay_ms: self.initial_delay_ms.min(peer.initial_delay_ms),
            max_frame_bytes: limits.into_iter().filter(|&bytes| bytes > 0).min().unwrap_or(0),
        })
    }

    pub(crate) fn read_fields(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        if reader.array()? != *MAGIC {
            return Err(WireError::Magic);
        }
        let mut info = Self { version: i32::read(reader, "")?, ..Self::default() };
        let Some(properties) = Option::<&[u8]>::read(reader, "")? else { return Ok(info) };
        for entry in read_map(properties)? {
            let (name, value) = entry?;
            let number = match value {
                Primitive::Long(number) => number.max(0).cast_unsigned(),
                Primitive::Int(number) => number.max(0).cast_unsigned().into(),
                _ => 0,
            };
            let text = if let Primitive::String(text) = value { Some(text) } else { None };
            match &*name {
                MAX_INACTIVITY => info.max_inactivity_ms = number,
                INITIAL_DELAY => info.initial_delay_ms = number,
                MAX_FRAME_SIZE => info.max_frame_bytes = number,
                PROVIDER_NAME => info.provider_name = text,
                PROVIDER_VERSION => info.provider_version = text,
                PLATFORM_DETAILS => info.platform = text,
                HOST => info.host = text,
                _ => {}
            }
        }
        Ok(info)
    }

    pub(crate) fn write_fields(&self, writer: &mut Writer<'_>) {
        writer.out.extend_from_slice(MAGIC);
        self.version.write(writer);
        writer.out.push(1);
        push_sized(writer.out, |out| {
            let mut map = MapWriter::new(out);
            for name in OPTIONS {
                map.push(name, &Primitive::Bool(false));
            }
            map.push("TcpNoDelayEnabled", &Primitive::Bool(true));
            for (name, number) in [
                (MAX_INACTIVITY, self.max_inactivity_ms),
                (INITIAL_DELAY, self.initial_delay_ms),
                (MAX_FRAME_SIZE, self.max_frame_bytes),
            ] {
                map.push(name, &Primitive::Long(i64::try_from(number).unwrap_or(i64::MAX)));
            }
            for (name, text) in [
                (PROVIDER_NAME, &self.provider_name),
                (PROVIDER_VERSION, &self.provider_version),
                (PLATFORM_DETAILS, &self.platform),
                (HOST, &self.host),
            ] {
                if let Some(text) = text.as_deref() {
                    map.push(name, &Primitive::String(text.into()));
                }
            }
        });
    }
}
