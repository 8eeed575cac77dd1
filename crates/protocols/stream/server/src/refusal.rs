//! Why a request is refused or a connection ends. A response has only a code, so the reason is for the log.

use std::fmt;

use posthouse_auth::authorities;
use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_model::message::props::HeaderError;
use posthouse_node::log::LogError;
use posthouse_stream::arguments::ArgumentError;
use posthouse_stream::publish::SubEntryError;
use posthouse_stream::{Code, FrameError};

/// A code, and its reason if the code does not say it all.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(super) code: Code,
    pub(super) reason: Option<Box<str>>,
}

impl Refusal {
    #[cold]
    pub(super) fn new(code: Code, reason: impl fmt::Display) -> Self {
        Self { code, reason: Some(reason.to_string().into()) }
    }

    /// The request is invalid, or contradicts what exists.
    pub(super) fn invalid(reason: impl fmt::Display) -> Self {
        Self::new(Code::PreconditionFailed, reason)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Some(reason) => f.write_str(reason),
            None => write!(f, "{:?}", self.code),
        }
    }
}

impl From<Code> for Refusal {
    fn from(code: Code) -> Self {
        Self { code, reason: None }
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        let code = match (&error, error.kind()) {
            (BrokerError::NotFound(_), _) => return Code::StreamDoesNotExist.into(),
            (BrokerError::ReservedPrefix(_), _) => Code::PreconditionFailed,
            (BrokerError::UserIdMismatch { .. }, _) | (_, ErrorKind::Refused) => Code::AccessRefused,
            (_, ErrorKind::NotFound | ErrorKind::Closed) => Code::StreamNotAvailable,
            (_, ErrorKind::Conflict | ErrorKind::Limit | ErrorKind::Invalid) => Code::PreconditionFailed,
        };
        Self::new(code, error)
    }
}

impl From<LogError> for Refusal {
    fn from(error: LogError) -> Self {
        match error {
            LogError::NotLeader => Code::StreamNotAvailable.into(),
            LogError::Deleted => Code::StreamDoesNotExist.into(),
            LogError::Refused(error) => error.into(),
            error => Self::invalid(error),
        }
    }
}

impl From<&authorities::Refusal> for Refusal {
    fn from(refusal: &authorities::Refusal) -> Self {
        let code = match refusal {
            authorities::Refusal::UnknownMechanism(_) => Code::SaslMechanismNotSupported,
            authorities::Refusal::MalformedResponse(_) => Code::SaslError,
            // The code for users of this machine alone would tell a stranger that the password is right.
            _ => Code::AuthenticationFailure,
        };
        Self::new(code, refusal)
    }
}

impl From<FrameError> for Refusal {
    fn from(error: FrameError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<ArgumentError> for Refusal {
    fn from(error: ArgumentError) -> Self {
        Self::invalid(error)
    }
}

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self::new(Code::InternalError, error)
    }
}

impl From<SubEntryError> for Refusal {
    fn from(error: SubEntryError) -> Self {
        Self::invalid(error)
    }
}
