//! What clients send. Bytes after a command's last field are skipped, as some clients send a needless offset.

use posthouse_model::args::streams::StreamOffset;

use crate::publish::Publish;
use crate::wire::{Frame, Pairs, Reader};
use crate::{FrameError, key};

/// A frame of a client.
#[derive(Clone, PartialEq, Debug)]
#[expect(missing_docs, reason = "the protocol's names")]
pub enum Command<'a> {
    Publish(Publish<'a>),
    Credit {
        subscription: u8,
        chunks: u16,
    },
    StoreOffset {
        reference: &'a str,
        stream: &'a str,
        offset: u64,
    },
    Tune {
        frame_max: u32,
        heartbeat_s: u32,
    },
    Heartbeat,
    /// The answer to ConsumerUpdate. Without a start the consumer goes on where it is.
    ConsumerUpdated {
        correlation: u32,
        start: Option<StreamOffset>,
    },
    /// The answer to the broker's Close.
    Closed,
    Request(Call, Request<'a>),
}

/// What the response to a request repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The key of the request.
    pub key: u16,
    /// The client's number for it.
    pub correlation: u32,
}

/// A command that gets a response.
#[derive(Clone, PartialEq, Debug)]
#[expect(missing_docs, reason = "the protocol's names")]
pub enum Request<'a> {
    PeerProperties(Pairs<'a>),
    SaslHandshake,
    SaslAuthenticate {
        mechanism: &'a str,
        response: &'a [u8],
    },
    Open {
        vhost: &'a str,
    },
    Close,
    /// Key, lowest and highest version of each command.
    ExchangeCommandVersions(Vec<[u16; 3]>),
    DeclarePublisher {
        publisher: u8,
        reference: &'a str,
        stream: &'a str,
    },
    DeletePublisher {
        publisher: u8,
    },
    QueryPublisherSequence {
        reference: &'a str,
        stream: &'a str,
    },
    Subscribe(Subscribe<'a>),
    Unsubscribe {
        subscription: u8,
    },
    QueryOffset {
        reference: &'a str,
        stream: &'a str,
    },
    ResolveOffsetSpec {
        stream: &'a str,
        start: StreamOffset,
    },
    StreamStats {
        stream: &'a str,
    },
    Metadata {
        streams: Vec<&'a str>,
    },
    Route {
        key: &'a str,
        super_stream: &'a str,
    },
    Partitions {
        super_stream: &'a str,
    },
    Create {
        stream: &'a str,
        arguments: Pairs<'a>,
    },
    Delete {
        stream: &'a str,
    },
    CreateSuperStream(CreateSuperStream<'a>),
    DeleteSuperStream {
        name: &'a str,
    },
}

/// The fields of Subscribe.
#[derive(Clone, PartialEq, Debug)]
pub struct Subscribe<'a> {
    /// The client's number for it.
    pub subscription: u8,
    /// The stream.
    pub stream: &'a str,
    /// Where it begins.
    pub start: StreamOffset,
    /// How many chunks may be sent.
    pub chunks: u16,
    /// See [`crate::arguments::Properties`].
    pub properties: Pairs<'a>,
}

/// The fields of CreateSuperStream.
#[derive(Clone, PartialEq, Debug)]
pub struct CreateSuperStream<'a> {
    /// The name of its exchange.
    pub name: &'a str,
    /// The names of its streams.
    pub partitions: Vec<&'a str>,
    /// Their binding keys.
    pub keys: Vec<&'a str>,
    /// As in Create.
    pub arguments: Pairs<'a>,
}

impl<'a> Command<'a> {
    /// Reads a frame.
    ///
    /// # Errors
    /// The command or its version is unknown, or its fields are malformed.
    #[inline]
    pub fn read(frame: Frame<'a>) -> Result<Self, FrameError> {
        const TUNED: u16 = key::TUNE | key::RESPONSE;
        const UPDATED: u16 = key::CONSUMER_UPDATE | key::RESPONSE;
        const CLOSED: u16 = key::CLOSE | key::RESPONSE;
        let (Frame { key, version, .. }, fields) = (frame, &mut Reader(frame.content));
        if !(1..=key::max_version(key)).contains(&version) {
            return Err(FrameError::Unknown { key, version });
        }
        Ok(match key {
            key::PUBLISH => Self::Publish(Publish::read(frame)?),
            key::CREDIT => Self::Credit { subscription: fields.u8()?, chunks: fields.u16()? },
            key::STORE_OFFSET => Self::StoreOffset {
                reference: fields.string()?,
                stream: fields.string()?,
                offset: fields.u64()?,
            },
            key::TUNE | TUNED => Self::Tune { frame_max: fields.u32()?, heartbeat_s: fields.u32()? },
            key::HEARTBEAT => Self::Heartbeat,
            UPDATED => {
                // As in RabbitMQ, the consumer's turn comes or ends whatever its code.
                let (correlation, _code) = (fields.u32()?, fields.u16()?);
                Self::ConsumerUpdated { correlation, start: optional_start(fields)? }
            }
            CLOSED => Self::Closed,
            _ => Self::read_request(frame)?,
        })
    }

    fn read_request(Frame { key, version, content }: Frame<'a>) -> Result<Self, FrameError> {
        let fields = &mut Reader(content);
        let correlation = fields.u32();
        let request = match key {
            key::PEER_PROPERTIES => Request::PeerProperties(fields.pairs()?),
            key::SASL_HANDSHAKE => Request::SaslHandshake,
            key::SASL_AUTHENTICATE => {
                Request::SaslAuthenticate { mechanism: fields.string()?, response: fields.bytes()? }
            }
            key::OPEN => Request::Open { vhost: fields.string()? },
            key::CLOSE => Request::Close,
            key::EXCHANGE_COMMAND_VERSIONS => {
                Request::ExchangeCommandVersions(fields.array(|it| Ok([it.u16()?, it.u16()?, it.u16()?]))?)
            }
            key::DECLARE_PUBLISHER => Request::DeclarePublisher {
                publisher: fields.u8()?,
                reference: fields.string()?,
                stream: fields.string()?,
            },
            key::DELETE_PUBLISHER => Request::DeletePublisher { publisher: fields.u8()? },
            key::QUERY_PUBLISHER_SEQUENCE => {
                Request::QueryPublisherSequence { reference: fields.string()?, stream: fields.string()? }
            }
            key::SUBSCRIBE => Request::Subscribe(Subscribe {
                subscription: fields.u8()?,
                stream: fields.string()?,
                start: start(fields)?,
                chunks: fields.u16()?,
                properties: if fields.0.is_empty() { Vec::new() } else { fields.pairs()? },
            }),
            key::UNSUBSCRIBE => Request::Unsubscribe { subscription: fields.u8()? },
            key::QUERY_OFFSET => {
                Request::QueryOffset { reference: fields.string()?, stream: fields.string()? }
            }
            key::RESOLVE_OFFSET_SPEC => {
                Request::ResolveOffsetSpec { stream: fields.string()?, start: start(fields)? }
            }
            key::STREAM_STATS => Request::StreamStats { stream: fields.string()? },
            key::METADATA => Request::Metadata { streams: fields.array(Reader::string)? },
            key::ROUTE => Request::Route { key: fields.string()?, super_stream: fields.string()? },
            key::PARTITIONS => Request::Partitions { super_stream: fields.string()? },
            key::CREATE => Request::Create { stream: fields.string()?, arguments: fields.pairs()? },
            key::DELETE => Request::Delete { stream: fields.string()? },
            key::CREATE_SUPER_STREAM => Request::CreateSuperStream(CreateSuperStream {
                name: fields.string()?,
                partitions: fields.array(Reader::string)?,
                keys: fields.array(Reader::string)?,
                arguments: fields.pairs()?,
            }),
            key::DELETE_SUPER_STREAM => Request::DeleteSuperStream { name: fields.string()? },
            _ => return Err(FrameError::Unknown { key, version }),
        };
        Ok(Self::Request(Call { key, correlation: correlation? }, request))
    }
}

/// The type of an offset that is given as a number.
pub(crate) const BY_NUMBER: u16 = 4;

const OFFSET_TYPES: FrameError = FrameError::Invalid("an offset type from 1 to 5");

fn start(fields: &mut Reader<'_>) -> Result<StreamOffset, FrameError> {
    optional_start(fields)?.ok_or(OFFSET_TYPES)
}

fn optional_start(fields: &mut Reader<'_>) -> Result<Option<StreamOffset>, FrameError> {
    Ok(Some(match fields.u16()? {
        0 => return Ok(None),
        1 => StreamOffset::First,
        2 => StreamOffset::Last,
        3 => StreamOffset::Next,
        BY_NUMBER => StreamOffset::Number(fields.u64()?),
        5 => StreamOffset::Since(fields.u64()?.cast_signed().max(0).cast_unsigned()),
        _ => return Err(OFFSET_TYPES),
    }))
}
