//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

pub use crate::config::fuzzing::{kafka_variables, rabbitmq_files, setting, toml};
pub use crate::ctl::fuzzing::{answer, command_line};
pub use crate::ctl::mosquitto::fuzz as mosquitto_file;
pub use crate::pubsub::format::fuzz as format;
use posthouse_client::uri;

/// Reads a URI, or the file of a context. Any text is read back the same as the password of a URI.
pub fn uri(text: &str) {
    drop(crate::remote::read_uri(text));
    drop(crate::remote::context::Context::parse(text));
    let read = uri::amqp(&format!("amqp://user:{}@host", uri::encode(text)));
    assert_eq!(read.map(|uri| uri.password).as_deref(), Ok(text));
}
