//! Messages (part 3 of the specification), and their conversion to and from the broker's view: a content header of
//! AMQP 0-9-1 and a body. `docs/reference/conversions.md` has the rules.
//!
//! [`Reader`] stores what that view cannot express in the record's [section](posthouse_model::message::section), and
//! [`write()`] puts the bare message and the footer together again, byte for byte. The section's fields, big-endian:
//!
//! ```text
//!  1 protocol      "amqp1"
//!  3 properties    those that selectors cannot find in the content header
//!  4 amended       empty: a consumer has set headers, which replace annotations of their names
//!  5 scheduled     empty: a delivery changes the bare message as ActiveMQ's scheduler does
//! 16 annotations   bytes of the headers table u32 | entries u32 | keys and values of the message annotations
//! 17 prefix        the bare message up to the bytes that are the record's body
//! 18 data heads    for each of several data sections: bytes of its head u8 | of its data u32 | the head
//! 19 footer        the footer section
//! 20 entry         of an entry of the stream protocol, even if empty: its sections before the bare message
//! ```
//!
//! Empty fields are left out. The header section is not stored, because the content header has all that lasts of it.

mod annotations;
mod dead;
mod fields;
mod foreign;
mod forwarding;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod headers;
mod incoming;
mod lenient;
mod original;
mod outgoing;
mod scheduled;
mod sections;
#[cfg(test)]
mod tests;

pub use fields::urn_of;
pub use forwarding::Changes;
pub use headers::amendment_of;
pub use incoming::{Incoming, Reader};
pub use lenient::claimed_user;
pub use outgoing::{Delivery, Habits, Rest, write, write_entry, write_head};
pub use sections::{Header, Properties, Sections};

use posthouse_model::message::headers::amendment;

use crate::types::DecodeError;

/// The most bytes of a message that are not its body's content, and the most that they may be converted to.
pub const MAX_METADATA_BYTES: usize = 256 << 10;

/// The property `type` of a message whose body is in the encoding of AMQP 1.0.
const ENCODED_BODY: &[u8] = b"amqp-1.0";

/// Names of headers and annotations that both directions know.
mod name {
    pub(super) const ACQUIRED_COUNT: &str = "x-acquired-count";
    pub(super) const BASIC_TYPE: &str = "x-basic-type";
    pub(super) const CC: &str = "x-cc";
    pub(super) const CORRELATION_ID: &str = "x-correlation-id";
    pub(super) const DEATHS: &str = "x-opt-deaths";
    pub(super) const DELIVERY_COUNT: &str = "x-delivery-count";
    pub(super) const DELIVERY_TIME: &str = "x-opt-delivery-time";
    pub(super) const EXCHANGE: &str = "x-exchange";
    pub(super) const GROUP: &str = "x-message-group";
    pub(super) const MESSAGE_ID: &str = "x-message-id";
    pub(super) const REPLY_TO_TOPIC: &str = "x-reply-to-topic";
    pub(super) const ROUTING_KEY: &str = "x-routing-key";
    pub(super) const STREAM_OFFSET: &str = "x-stream-offset";

    /// Headers that stand for a property of a message of AMQP 1.0.
    pub(super) const OF_PROPERTIES: [&str; 4] = [GROUP, MESSAGE_ID, CORRELATION_ID, REPLY_TO_TOPIC];

    /// Whether only the broker gives a message this annotation. A consumer may publish what it has received.
    pub(super) fn is_of_broker(name: &str) -> bool {
        matches!(
            name,
            EXCHANGE | ROUTING_KEY | STREAM_OFFSET | ACQUIRED_COUNT | DELIVERY_COUNT | DEATHS | "x-death"
        )
    }
}

/// Why the payload of a transfer is no message. Its text is the description of an `amqp:decode-error`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum MessageError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("expected a message section, got no bytes")]
    Empty,
    #[error("expected a message section, got the descriptor {0}")]
    UnknownSection(String),
    #[error("the section {got} must not follow {after}")]
    Order { got: &'static str, after: &'static str },
    #[error("expected at most {MAX_METADATA_BYTES} bytes of annotations and properties, got {0} or more")]
    TooLarge(usize),
    #[error("expected at most {most} bytes of annotations in an outcome, got {0}", most = amendment::MAX_BYTES)]
    LongAmendment(usize),
    #[error("expected a user-id of at most 255 bytes, got {0}")]
    LongUserId(usize),
    #[error("expected a user-id only in the properties, got another section that may hide one")]
    HiddenUserId,
}
