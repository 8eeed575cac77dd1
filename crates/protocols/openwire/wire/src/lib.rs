//! OpenWire, the protocol of ActiveMQ's own clients, in its versions 9 to 12.
//!
//! [`Frame`] reads commands in place and writes them, for both ends of a connection. [`convert`] turns messages into
//! the broker's records and back. There is no I/O, and no state of a session.
//!
//! An option of the encoding is on only if both ends ask for it. The broker asks for none, so this crate has only the
//! loose encoding, without a cache of values and without stack traces.

#[macro_use]
mod fields;

mod commands;
pub mod convert;
mod error;
pub mod exception;
mod frame;
mod ids;
mod message;
mod negotiation;
pub mod primitives;
#[cfg(test)]
mod tests;
mod text;

pub use commands::*;
pub use error::WireError;
pub use exception::Exception;
pub use frame::{Command, Frame, frame_bytes, is_openwire};
pub use ids::*;
pub use message::{Message, MessageKind};
pub use negotiation::{Terms, Version, WireFormatInfo};
pub use text::Text;
