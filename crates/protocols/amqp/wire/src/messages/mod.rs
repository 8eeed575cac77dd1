//! The path of a message: publishing, content frames, delivery and acknowledgement.

pub mod ack;
pub mod assembler;
pub mod content;
pub mod deliver;
pub mod invalid;
pub mod publish;
pub mod stream_offset;
