//! Why a STOMP connection ends with ERROR.

use std::fmt;

use posthouse_model::errors::BrokerError;
use posthouse_model::errors::reply::ReplyError;
use posthouse_stomp::Version;
use posthouse_stomp::error::StompError;

/// An error, and what it is about. Boxed, so that results on the path of a message stay small.
#[derive(Debug)]
pub(crate) struct Failure(Box<(StompError, About)>);

/// The header that says what an error is about.
type About = Option<(&'static str, String)>;

impl Failure {
    /// Adds the receipt that the failed frame has asked for.
    pub(super) fn of_frame(mut self, receipt: Option<&str>) -> Self {
        self.0.1 = self.0.1.take().or_else(|| Some(("receipt-id", receipt?.to_owned())));
        self
    }

    /// The broker has ended a subscription.
    pub(super) fn cancelled(id: Option<&str>, detail: String) -> Self {
        let about = id.map(|id| ("subscription", id.to_owned()));
        Self(Box::new((StompError::new("Server cancelled subscription", detail), about)))
    }

    /// Appends the frame.
    pub(super) fn write(&self, out: &mut Vec<u8>, version: Version) {
        let (error, about) = &*self.0;
        let about = about.as_ref().map(|(name, value)| (*name, value.as_str()));
        posthouse_stomp::write::error(out, version, error, about);
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.fmt(f)
    }
}

impl From<StompError> for Failure {
    #[cold]
    fn from(error: StompError) -> Self {
        Self(Box::new((error, None)))
    }
}

impl From<BrokerError> for Failure {
    /// As in RabbitMQ, the error has the name and the text that it has in AMQP 0-9-1.
    #[cold]
    fn from(error: BrokerError) -> Self {
        let ReplyError { code, text, .. } = error.into();
        StompError::new(code.name().to_ascii_lowercase(), format!("{} - {text}", code.name())).into()
    }
}
