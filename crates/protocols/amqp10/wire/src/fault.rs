//! The errors that the broker sends.

use std::fmt;

use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_model::text::destinations::Refusal;

use crate::composites::states::Error;
use crate::composites::{Symbol, Text};
use crate::frame::FrameError;
use crate::types::{DecodeError, Pairs};

/// The bytes of a description that are sent. With them an error fits into the smallest frame that a client may ask for.
const DESCRIPTION_BYTES: usize = 380;

/// The symbols that name the kinds of errors.
#[expect(missing_docs, reason = "they are those of the specification")]
pub mod condition {
    pub const INTERNAL_ERROR: &str = "amqp:internal-error";
    pub const NOT_FOUND: &str = "amqp:not-found";
    pub const UNAUTHORIZED_ACCESS: &str = "amqp:unauthorized-access";
    pub const DECODE_ERROR: &str = "amqp:decode-error";
    pub const RESOURCE_LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
    pub const NOT_ALLOWED: &str = "amqp:not-allowed";
    pub const INVALID_FIELD: &str = "amqp:invalid-field";
    pub const NOT_IMPLEMENTED: &str = "amqp:not-implemented";
    pub const RESOURCE_LOCKED: &str = "amqp:resource-locked";
    pub const PRECONDITION_FAILED: &str = "amqp:precondition-failed";
    pub const RESOURCE_DELETED: &str = "amqp:resource-deleted";
    pub const ILLEGAL_STATE: &str = "amqp:illegal-state";
    pub const FRAME_SIZE_TOO_SMALL: &str = "amqp:frame-size-too-small";
    pub const CONNECTION_FORCED: &str = "amqp:connection:forced";
    pub const FRAMING_ERROR: &str = "amqp:connection:framing-error";
    pub const HANDLE_IN_USE: &str = "amqp:session:handle-in-use";
    pub const UNATTACHED_HANDLE: &str = "amqp:session:unattached-handle";
    pub const DETACH_FORCED: &str = "amqp:link:detach-forced";
    pub const TRANSFER_LIMIT_EXCEEDED: &str = "amqp:link:transfer-limit-exceeded";
    pub const MESSAGE_SIZE_EXCEEDED: &str = "amqp:link:message-size-exceeded";
    pub const UNKNOWN_TRANSACTION: &str = "amqp:transaction:unknown-id";
    pub const TRANSACTION_ROLLBACK: &str = "amqp:transaction:rollback";
}

/// An error for the client. Where it is sent decides what it ends: a delivery, a link, a session or the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// One of [`condition`].
    pub condition: &'static str,
    /// The cause, for people.
    pub description: String,
}

impl Fault {
    /// An error of any condition.
    #[cold]
    pub fn new(condition: &'static str, description: impl fmt::Display) -> Self {
        Self { condition, description: description.to_string() }
    }

    /// An `amqp:invalid-field`.
    pub fn invalid(description: impl fmt::Display) -> Self {
        Self::new(condition::INVALID_FIELD, description)
    }

    /// An `amqp:not-implemented`.
    pub fn unsupported(description: impl fmt::Display) -> Self {
        Self::new(condition::NOT_IMPLEMENTED, description)
    }

    /// An `amqp:resource-limit-exceeded`.
    pub fn limit(description: impl fmt::Display) -> Self {
        Self::new(condition::RESOURCE_LIMIT_EXCEEDED, description)
    }

    /// The error as it is sent.
    pub fn error(&self) -> Error<'_> {
        let description = &self.description[..self.description.floor_char_boundary(DESCRIPTION_BYTES)];
        Error { condition: Symbol(self.condition), description: Some(Text(description)), info: Pairs::EMPTY }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.condition, self.description)
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::new(condition::DECODE_ERROR, error)
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unsupported(..) => Self::unsupported(refusal),
            Refusal::Invalid(..) => Self::invalid(refusal),
        }
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        Self::new(condition::FRAMING_ERROR, error)
    }
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Self {
        let condition = match (&error, error.kind()) {
            (
                BrokerError::Locked(_)
                | BrokerError::InExclusiveUse(_)
                | BrokerError::SubscriptionInUse(_)
                | BrokerError::InUse(_),
                _,
            ) => condition::RESOURCE_LOCKED,
            (BrokerError::MessageTooLarge { .. } | BrokerError::HeadersTooLarge { .. }, _) => {
                condition::MESSAGE_SIZE_EXCEEDED
            }
            (BrokerError::InvalidSelector(_), _) => condition::INVALID_FIELD,
            (BrokerError::UserIdMismatch { .. } | BrokerError::TokenExpired, _) | (_, ErrorKind::Refused) => {
                condition::UNAUTHORIZED_ACCESS
            }
            (_, ErrorKind::NotFound) => condition::NOT_FOUND,
            (_, ErrorKind::Limit) => condition::RESOURCE_LIMIT_EXCEEDED,
            (_, ErrorKind::Conflict | ErrorKind::Invalid) => condition::PRECONDITION_FAILED,
            (_, ErrorKind::Closed) => condition::CONNECTION_FORCED,
        };
        Self::new(condition, error)
    }
}
