//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use crate::commands;
pub use crate::commands::super_stream_options::fuzz as super_stream_option;

/// Reads a line from the control socket, and does not run the command.
pub fn command(line: &[u8]) {
    black_box(crate::remote::Request::parse(line).is_ok());
    black_box(commands::parse(line).ok().map(|command| command.payload_bytes()));
}
