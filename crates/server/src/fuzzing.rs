//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use crate::control::commands;
pub use crate::control::commands::super_stream_options::fuzz as super_stream_option;
pub use crate::mqtt::fuzzing::{properties as mqtt_properties, topic as mqtt_topic};
pub use crate::net::web_socket::fuzz as web_socket;

/// Reads a line from the control socket, and does not run the command.
pub fn command(line: &[u8]) {
    black_box(commands::parse(line).ok().map(|command| command.payload_bytes()));
}
