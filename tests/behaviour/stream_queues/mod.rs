//! Streams and their consumers.

mod selectors;
mod stream_consumers;
mod streams;
mod super_streams;
