//! Converts messages to and from the broker's records. `docs/reference/conversions.md` has the rules.
//!
//! A message is stored as the message of AMQP 1.0 that Qpid JMS would have sent for it. That holds all of a JMS
//! message, and the broker knows its groups, selectors and schedules. In the other direction, a record is first written
//! as for a consumer of AMQP 1.0, whichever protocol has published it.

mod compression;
mod ids;
mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;
mod values;

pub use posthouse_message_format::message::{Delivery, Incoming};
use posthouse_message_format::message::{MessageError, Reader};
pub use posthouse_message_format::types::Value;

use crate::{Destination, DestinationKind, Exception, MessageId, WireError, exception};

/// The header of a dead letter that has the cause which its consumer gave.
pub const FAILURE_CAUSE: &str = "x-opt-failure-cause";

/// The codes of the sections of a message of AMQP 1.0.
mod section {
    pub(super) const HEADER: u64 = 0x70;
    pub(super) const ANNOTATIONS: u64 = 0x72;
    pub(super) const PROPERTIES: u64 = 0x73;
    pub(super) const APPLICATION_PROPERTIES: u64 = 0x74;
    pub(super) const DATA: u64 = 0x75;
    pub(super) const SEQUENCE: u64 = 0x76;
    pub(super) const VALUE: u64 = 0x77;
}

/// The annotations of a JMS message. The last is this broker's own.
const MESSAGE_TYPE: &str = "x-opt-jms-msg-type";
const DESTINATION_TYPE: &str = "x-opt-jms-dest";
const REPLY_TO_TYPE: &str = "x-opt-jms-reply-to";
const COMPRESSED: &str = "x-opt-jms-compressed";

/// The kinds by their numbers in those annotations.
const MESSAGE_KINDS: [crate::MessageKind; 6] = {
    use crate::MessageKind::*;
    [Plain, Object, Map, Bytes, Stream, Text]
};
const DESTINATION_KINDS: [DestinationKind; 4] = {
    use DestinationKind::*;
    [Queue, Topic, TemporaryQueue, TemporaryTopic]
};

const SERIALIZED_OBJECT: &str = "application/x-java-serialized-object";

/// The JMS properties by which ActiveMQ shows two properties of AMQP.
const CONTENT_TYPE: &str = "JMS_AMQP_ContentType";
const CONTENT_ENCODING: &str = "JMS_AMQP_ContentEncoding";

/// Converts the messages of one connection. Its buffers are reused.
#[derive(Debug, Default)]
pub struct Converter {
    reader: Reader,
    /// The message in the encoding of AMQP 1.0.
    payload: Vec<u8>,
    /// The body in that of OpenWire.
    content: Vec<u8>,
    /// That body after compression.
    compressed: Vec<u8>,
    properties: Vec<u8>,
}

impl Converter {
    /// Frees the buffers, for a connection that is idle or has had a large message.
    pub fn shrink(&mut self) {
        *self = Self::default();
    }
}

/// What a session knows about one delivery of a record.
#[derive(Clone, Debug, Default)]
pub struct Outgoing<'a> {
    /// Its earlier deliveries.
    pub delivery: Delivery,
    /// The queue that the consumer has named; none for a subscriber of a topic.
    pub queue: Option<Destination<'a>>,
    /// The id for a message of another protocol or from another queue, whose own id may be absent or repeated and
    /// becomes the text view. A client with `failover:` takes a repeated id for poison, so this must be unique in the
    /// queue, and the same at each delivery. Every message gets its `broker_sequence_id`.
    pub fallback_id: MessageId<'a>,
}

/// Why a message is refused. Its connection can go on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum ConvertError {
    #[error("BlobMessage is not supported; send the file in a BytesMessage, or its address in a TextMessage")]
    Blob,
    #[error("the properties of the message are malformed: {0}")]
    Properties(WireError),
    #[error("the body of the message is malformed: {0}")]
    Body(WireError),
    #[error("the compressed body of the message is damaged")]
    Damaged,
    #[error("expected a compressed body to expand to at most {0} bytes, got more")]
    Expansion(usize),
    #[error(transparent)]
    Metadata(#[from] MessageError),
}

impl ConvertError {
    /// Returns it as its sender gets it.
    pub fn exception(&self) -> Exception<'static> {
        let class = match self {
            Self::Properties(_) | Self::Body(_) | Self::Damaged => exception::MESSAGE_FORMAT,
            Self::Blob | Self::Expansion(_) | Self::Metadata(_) => exception::JMS,
        };
        Exception::new(class, self.to_string())
    }
}
