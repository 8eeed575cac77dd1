//! Frames, each of which has one command. Big-endian:
//!
//! ```text
//! bytes after this field u32 | code u8 | command id i32 | response required u8 | the command's fields
//! ```
//!
//! `WireFormatInfo` has neither the id nor the flag.

use crate::commands::*;
use crate::fields::{Field, Reader, Writer, push_sized};
use crate::{Message, MessageKind, Version, WireError, WireFormatInfo};

const PREFIX_BYTES: usize = 4;

const WIRE_FORMAT_INFO: u8 = 1;
pub(crate) const DESTINATION_INFO: u8 = 8;
const KEEP_ALIVE: u8 = 10;
const SHUTDOWN: u8 = 11;
const FLUSH: u8 = 15;
const RESPONSE: u8 = 30;

/// The commands that are known only by name. No client of JMS sends them.
const UNSUPPORTED: [(u8, &str); 7] = [
    (14, "ControlCommand"),
    (32, "DataResponse"),
    (33, "DataArrayResponse"),
    (34, "IntegerResponse"),
    (65, "ReplayCommand"),
    (90, "MessageDispatchNotification"),
    (92, "BrokerSubscriptionInfo"),
];

/// Returns the size of the first frame with its prefix, as soon as that is known. The frame may be incomplete.
///
/// # Errors
/// It is empty, or has more than `max_bytes` after the prefix.
#[inline]
pub fn frame_bytes(input: &[u8], max_bytes: usize) -> Result<Option<usize>, WireError> {
    match input.first_chunk().map(|prefix| u32::from_be_bytes(*prefix)) {
        None => Ok(None),
        Some(bytes) if bytes == 0 || bytes as usize > max_bytes => {
            Err(WireError::FrameSize { bytes, max: max_bytes })
        }
        Some(bytes) => Ok(Some(PREFIX_BYTES.saturating_add(bytes as usize))),
    }
}

/// Returns whether the first eight bytes of a connection are those of OpenWire.
pub fn is_openwire(input: &[u8]) -> bool {
    input.get(PREFIX_BYTES..).is_some_and(|rest| rest.starts_with(b"\x01Act"))
}

/// A command, and what its sender expects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The number by which an answer names it.
    pub command_id: i32,
    /// Whether the sender waits for a [`Response`] or an [`ExceptionResponse`]. A keep-alive is answered by another.
    pub response_required: bool,
    /// The command.
    pub command: Command<'a>,
}

impl<'a> Frame<'a> {
    /// Returns a frame that needs no answer.
    #[inline]
    pub fn new(command: impl Into<Command<'a>>) -> Self {
        Self { command_id: 0, response_required: false, command: command.into() }
    }

    /// Reads one whole frame, with its prefix.
    ///
    /// # Errors
    /// It is malformed, or is a part of a network of brokers.
    pub fn decode(frame: &'a [u8], version: Version) -> Result<Self, WireError> {
        let reader = &mut Reader { rest: frame, version };
        reader.take(PREFIX_BYTES)?;
        let code = reader.byte()?;
        let (command_id, response_required) =
            if code == WIRE_FORMAT_INFO { (0, false) } else { read_command_head(reader)? };
        let command = Command::read(code, reader)?;
        reader.expect_end(command.name())?;
        Ok(Self { command_id, response_required, command })
    }

    /// Appends the frame. Texts are cut off at 65,535 bytes.
    pub fn encode(&self, version: Version, out: &mut Vec<u8>) {
        push_sized(out, |out| {
            let (writer, code) = (&mut Writer { out, version }, self.command.code());
            code.write(writer);
            if code != WIRE_FORMAT_INFO {
                write_command_head(writer, self.command_id, self.response_required);
            }
            self.command.write(writer);
        });
    }
}

pub(crate) fn read_command_head(reader: &mut Reader<'_>) -> Result<(i32, bool), WireError> {
    Ok((i32::read(reader, "")?, bool::read(reader, "")?))
}

pub(crate) fn write_command_head(writer: &mut Writer<'_>, command_id: i32, response_required: bool) {
    command_id.write(writer);
    response_required.write(writer);
}

/// Defines [`Command`] by the codes of those that are plain structures.
macro_rules! commands {
    ($($name:ident = $code:tt,)*) => {
        /// What a frame says.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Command<'a> {
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name<'a>),)*
            /// A producer sends a message.
            Message(Message<'a>),
            /// See [`Response`].
            Response(Response),
            /// The sender is still there.
            KeepAlive,
            /// The sender is about to close the socket.
            Shutdown,
            /// It asks for nothing but its answer.
            Flush,
            /// The code of a command whose fields are not read. [`Command::name`] names it.
            Unsupported(u8),
        }

        $(impl<'a> From<$name<'a>> for Command<'a> {
            fn from(command: $name<'a>) -> Self {
                Self::$name(command)
            }
        })*

        impl<'a> Command<'a> {
            /// Returns the name of its class in ActiveMQ.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($name),)*
                    Self::Message(_) => "Message",
                    Self::Response(_) => "Response",
                    Self::KeepAlive => "KeepAliveInfo",
                    Self::Shutdown => "ShutdownInfo",
                    Self::Flush => "FlushCommand",
                    Self::Unsupported(code) => unsupported_name(*code).unwrap_or("an unknown command"),
                }
            }

            fn code(&self) -> u8 {
                match self {
                    $(Self::$name(_) => $code,)*
                    Self::Message(message) => message.kind as u8,
                    Self::Response(_) => RESPONSE,
                    Self::KeepAlive => KEEP_ALIVE,
                    Self::Shutdown => SHUTDOWN,
                    Self::Flush => FLUSH,
                    Self::Unsupported(code) => *code,
                }
            }

            fn read(code: u8, reader: &mut Reader<'a>) -> Result<Self, WireError> {
                Ok(match code {
                    $($code => Self::$name($name::read_fields(reader)?),)*
                    RESPONSE => Self::Response(Response { correlation_id: i32::read(reader, "")? }),
                    KEEP_ALIVE => Self::KeepAlive,
                    SHUTDOWN => Self::Shutdown,
                    FLUSH => Self::Flush,
                    _ if let Ok(kind) = MessageKind::of_code(code) => {
                        Self::Message(Message::read_fields(kind, reader)?)
                    }
                    _ if unsupported_name(code).is_some() => {
                        reader.rest = &[];
                        Self::Unsupported(code)
                    }
                    _ => return Err(WireError::Code { expected: "a command", code }),
                })
            }

            fn write(&self, writer: &mut Writer<'_>) {
                match self {
                    $(Self::$name(command) => command.write_fields(writer),)*
                    Self::Message(message) => message.write_fields(writer),
                    Self::Response(response) => response.correlation_id.write(writer),
                    Self::KeepAlive | Self::Shutdown | Self::Flush | Self::Unsupported(_) => {}
                }
            }
        }
    };
}

commands! {
    WireFormatInfo = WIRE_FORMAT_INFO,
    BrokerInfo = 2,
    ConnectionInfo = 3,
    SessionInfo = 4,
    ConsumerInfo = 5,
    ProducerInfo = 6,
    TransactionInfo = 7,
    DestinationInfo = DESTINATION_INFO,
    RemoveSubscriptionInfo = 9,
    RemoveInfo = 12,
    ConnectionError = 16,
    ConsumerControl = 17,
    ConnectionControl = 18,
    ProducerAck = 19,
    MessagePull = 20,
    MessageDispatch = 21,
    MessageAck = 22,
    ExceptionResponse = 31,
}

impl<'a> From<Message<'a>> for Command<'a> {
    fn from(message: Message<'a>) -> Self {
        Self::Message(message)
    }
}

impl From<Response> for Command<'_> {
    fn from(response: Response) -> Self {
        Self::Response(response)
    }
}

fn unsupported_name(code: u8) -> Option<&'static str> {
    UNSUPPORTED.iter().find(|(known, _)| *known == code).map(|(_, name)| *name)
}
