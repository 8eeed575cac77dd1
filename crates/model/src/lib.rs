//! The types that every Posthouse crate shares: identifiers, message records and chunks, field tables, content headers,
//! and the errors that every protocol has.
//!
//! Plain data, without clock, files, sockets and randomness. Threads share only a small pool of
//! [buffers](message::chunk::buffers). The [locks](sync) and the mark of [lasting] threads are here, because every
//! crate that needs them uses this one.

pub mod args;
pub mod backoff;
pub mod compatibility;
pub mod errors;
pub mod exchange;
pub mod fail_points;
pub mod field;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod ids;
pub mod lasting;
pub mod limits;
pub mod message;
pub mod name;
pub mod policy;
pub mod queue_kind;
pub mod queue_record;
pub mod queue_settings;
pub mod support;
pub mod sync;
pub mod text;
pub mod uri;
