//! `get`: prints a queue's next messages. With `--ack` they are acknowledged only once they are printed.

use std::io::Write;

use serde_json::{Value, json};

use super::client::{Connection, CtlError, Target};
use super::command_line::Request;
use super::steps;
use crate::cli;

/// Gets the messages; returns the text that is left to print.
pub(super) fn run(request: &Request, broker: &Target) -> Result<String, CtlError> {
    let count = steps::number(request, "count")?.unwrap_or(1);
    let mut args = request.args.clone();
    let is_taken = args.remove("ack").is_some();
    args.extend(is_taken.then(|| ("hold".to_owned(), Value::from(true))));
    let mut connection = Connection::to(broker)?;
    let answer = connection.ask("get", Value::Object(args))?;
    let rows = answer.as_array().map(Vec::as_slice).unwrap_or_default();
    let left = rows.last().and_then(|last| last["message_count"].as_u64()).unwrap_or(0);
    if (rows.len() as u64) < count && left > 0 {
        cli::warn(format_args!("ctl: stopped after {} messages, with {left} more ready", rows.len()));
    }
    let text = super::show(request, &answer);
    if !is_taken {
        return Ok(text);
    }
    let mut out = std::io::stdout();
    let printed = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    printed.map_err(|error| CtlError::State(format!("stdout: {error}; the messages are requeued")))?;
    connection.ask("acknowledge", json!({}))?;
    Ok(String::new())
}
