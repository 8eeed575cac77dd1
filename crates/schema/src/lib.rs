//! Checks the bodies of messages against Avro, JSON Schema, Protobuf and XML Schema.
//!
//! A [`Catalog`](catalog::Catalog) has the compiled schemas of one virtual host, and a [`Rule`](rule::Rule) says which
//! messages must match which of them. Nothing here reads a file or a URL: references resolve within the catalog.

pub mod catalog;
pub mod definition;
#[cfg(feature = "formats")]
mod formats;
#[cfg(not(feature = "formats"))]
#[path = "no_formats.rs"]
mod formats;
pub mod registry;
pub mod rule;
pub mod sources;
#[cfg(test)]
#[cfg(feature = "formats")]
mod tests;
mod tokens;
pub mod violation;
