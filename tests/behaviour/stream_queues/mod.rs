//! Streams and their consumers.

mod many_publishers;
mod partitions;
mod selectors;
mod stream_consumers;
mod streams;
mod super_streams;
