//! The parts of a bridge to another broker that need no socket.
//!
//! Each broker buffers its outgoing messages in a session. So a bridge holds no messages: it forwards packets between
//! the two sessions with their identifiers, and each side acknowledges the messages it has accepted.
//!
//! ```text
//! this broker                            the other broker
//!    PUBLISH id 7  --->  other topic  --->  stores it
//!    forgets it    <---  PUBACK id 7  <---
//! ```

pub mod forwarding;
pub mod path;
pub mod topics;
