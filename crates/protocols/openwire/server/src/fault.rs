//! Errors as a client gets them.

use std::fmt::{self, Display};

use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_model::text::destinations::Refusal;
use posthouse_openwire::convert::ConvertError;
use posthouse_openwire::{Exception, WireError, exception};

/// Why a command fails or a connection ends. Boxed, so that results on the path of a message stay small.
#[derive(Clone, Debug)]
pub(crate) struct Fault(Box<Details>);

#[derive(Clone, Debug)]
struct Details {
    exception: Exception<'static>,
    is_transient: bool,
}

impl Fault {
    /// Creates one with a class of [`exception`].
    #[cold]
    pub(crate) fn new(class: &'static str, text: impl Display) -> Self {
        Self::of(Exception::new(class, text.to_string()))
    }

    /// For a feature of ActiveMQ that the broker lacks, named in the plural.
    pub(crate) fn unsupported(features: &str) -> Self {
        Self::new(exception::JMS, format_args!("{features} are not supported"))
    }

    fn of(exception: Exception<'static>) -> Self {
        Self(Box::new(Details { exception, is_transient: false }))
    }

    /// Marks it as one that a new connection may not have.
    pub(crate) fn transient(mut self) -> Self {
        self.0.is_transient = true;
        self
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.0.is_transient
    }

    pub(crate) fn exception(&self) -> Exception<'static> {
        self.0.exception.clone()
    }
}

impl Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0.exception.message.as_deref().unwrap_or_default())
    }
}

impl From<BrokerError> for Fault {
    #[cold]
    fn from(error: BrokerError) -> Self {
        use BrokerError::*;
        let class = match (&error, error.kind()) {
            (InvalidSelector(_), _) => exception::INVALID_SELECTOR,
            (NotFound(_) | ReservedPrefix(_) | Locked(_), _) => exception::INVALID_DESTINATION,
            (_, ErrorKind::Refused) => exception::SECURITY,
            (_, ErrorKind::Limit) => exception::RESOURCE_ALLOCATION,
            _ => exception::JMS,
        };
        let is_held = matches!(error, Locked(_) | InExclusiveUse(_));
        let is_down = matches!(error, QueueNodeDown { .. } | QueueLeaderless(_) | QueueAwaitsDatabase(_));
        let fault = Self::new(class, &error);
        if is_held || is_down || error.kind() == ErrorKind::Closed { fault.transient() } else { fault }
    }
}

impl From<WireError> for Fault {
    fn from(error: WireError) -> Self {
        Self::new(exception::IO, error)
    }
}

impl From<ConvertError> for Fault {
    #[cold]
    fn from(error: ConvertError) -> Self {
        Self::of(error.exception())
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        Self::new(exception::INVALID_DESTINATION, refusal)
    }
}
