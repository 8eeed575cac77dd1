//! `get`: prints a queue's next messages. With `--ack` they are acknowledged only once they are printed.

use std::io::Write;

use serde_json::{Value, json};

use super::client::{self, Connection, CtlError, Target};
use super::command_line::Request;
use super::steps;
use crate::cli;

/// Gets the messages; returns the text that is left to print.
pub(super) fn run(request: &Request, broker: &Target) -> Result<String, CtlError> {
    let count = steps::number(request, "count")?.unwrap_or(1);
    let mut args = request.args.clone();
    let is_taken = args.remove("ack").is_some();
    args.extend(is_taken.then(|| ("hold".to_owned(), Value::from(true))));
    // Only a connection to the control socket can hold messages. A remote broker refuses, and says why.
    let mut connection = (is_taken && request.api.is_none()).then(|| Connection::to(broker)).transpose()?;
    let answer = match &mut connection {
        Some(connection) => connection.ask("get", Value::Object(args))?,
        None => client::ask(broker, "get", Value::Object(args), &[])?,
    };
    let rows = answer.as_array().map(Vec::as_slice).unwrap_or_default();
    let left = rows.last().and_then(|last| last["message_count"].as_u64()).unwrap_or(0);
    if (rows.len() as u64) < count && left > 0 {
        cli::warn(format_args!("ctl: stopped after {} messages, with {left} more ready", rows.len()));
    }
    let text = super::show(request, &answer);
    let Some(mut connection) = connection else { return Ok(text) };
    let mut out = std::io::stdout();
    let printed = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    printed.map_err(|error| CtlError::State(format!("stdout: {error}; the messages are requeued")))?;
    connection.ask("acknowledge", json!({}))?;
    Ok(String::new())
}
