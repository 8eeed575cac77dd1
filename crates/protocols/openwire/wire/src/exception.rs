//! Errors as clients get them: the name of a Java class, and a text.
//!
//! The names are those of `javax.jms`, which clients of Jakarta translate.

use crate::fields::{Field, Nullable, Reader, Writer};
use crate::{Text, WireError};

/// Any failure.
pub const JMS: &str = "javax.jms.JMSException";
/// The request does not fit the state of the connection.
pub const ILLEGAL_STATE: &str = "javax.jms.IllegalStateException";
/// Another connection has the client id.
pub const INVALID_CLIENT_ID: &str = "javax.jms.InvalidClientIDException";
/// The destination or the subscription does not exist, or cannot.
pub const INVALID_DESTINATION: &str = "javax.jms.InvalidDestinationException";
/// The selector is malformed.
pub const INVALID_SELECTOR: &str = "javax.jms.InvalidSelectorException";
/// The properties or the body of a message are malformed.
pub const MESSAGE_FORMAT: &str = "javax.jms.MessageFormatException";
/// A limit is reached.
pub const RESOURCE_ALLOCATION: &str = "javax.jms.ResourceAllocationException";
/// The commit has failed, and nothing of the transaction has happened.
pub const TRANSACTION_ROLLED_BACK: &str = "javax.jms.TransactionRolledBackException";
/// A login or a permission is refused. The client throws a `JMSSecurityException`.
pub const SECURITY: &str = "java.lang.SecurityException";
/// The connection cannot go on.
pub const IO: &str = "java.io.IOException";

/// A Java exception, without its stack trace and its cause.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Exception<'a> {
    /// The full name of its class.
    pub class: Text<'a>,
    /// Its text. Only the first 65,535 bytes are sent.
    pub message: Option<Text<'a>>,
}

impl<'a> Exception<'a> {
    /// Creates one of a class of this module.
    pub fn new(class: &'static str, message: impl Into<Text<'a>>) -> Self {
        Self { class: class.into(), message: Some(message.into()) }
    }
}

/// As Java prints it.
impl std::fmt::Display for Exception<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.class)?;
        self.message.iter().try_for_each(|message| write!(formatter, ": {message}"))
    }
}

impl<'a> Nullable<'a> for Exception<'a> {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        Ok(Self { class: Field::read(reader, "Exception.class")?, message: Field::read(reader, "")? })
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        self.class.write(writer);
        self.message.write(writer);
    }
}
