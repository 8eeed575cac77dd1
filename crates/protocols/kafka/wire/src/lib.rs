//! Kafka's protocol as bytes. This crate does no I/O, and knows no broker.
//!
//! A request is read field by field with a [`Reader`], and its response is written with a [`Writer`]. Both know the
//! version of the request, and choose between the classic and the flexible encoding.

mod api;
pub mod batch;
mod code;
pub mod convert;
pub mod copies;
pub mod groups;
pub mod header;
pub mod pack;
mod reader;
pub mod table;
pub mod transactions;
mod writer;

pub use api::ApiKey;
pub use code::ErrorCode;
pub use reader::{MAX_ELEMENTS, Reader, WireError};
pub use writer::Writer;

/// The 16 bytes that identify a topic. All of them are zero where a topic is named instead.
pub type Uuid = [u8; 16];
