//! Commands that process a queue's messages in steps, at the rate that the operator allows.

use std::time::{Duration, Instant};

use posthouse_admin::losses::Loss;
use serde_json::{Value, json};

use super::client::{self, CtlError, Target};
use super::command_line::{Formatter, Request};

/// Steps per second while there is a rate.
const STEPS_PER_SECOND: u64 = 10;

/// Processes all messages, or `--count` of them; returns the text to print. An interrupted run has completed whole
/// steps.
pub(super) fn run(request: &Request, broker: &Target, said: &str) -> Result<String, CtlError> {
    let count = number(request, "count")?.unwrap_or(u64::MAX);
    let rate = number(request, "rate")?;
    let (mut done, mut stayed, mut progress) = (0, 0, Value::Null);
    let started = Instant::now();
    loop {
        let step = rate.map_or(u64::MAX, |rate| (rate / STEPS_PER_SECOND).max(1));
        let mut args = request.args.clone();
        args.remove("rate");
        args.insert("count".into(), json!(step.min(count - done)));
        args.insert("progress".into(), progress);
        let mut answer = super::progress::step(|all| {
            let answer = client::ask(broker, request.command.name, Value::Object(args), &[])?;
            *all += answer["messages"].as_u64().unwrap_or(0);
            Ok(answer)
        })?;
        done = super::progress::messages();
        stayed += answer["stayed"].as_u64().unwrap_or(0);
        progress = answer["progress"].take();
        if progress.is_null() || done >= count {
            break;
        }
        if let Some(rate) = rate {
            let due = Duration::from_secs_f64(done as f64 / rate as f64);
            std::thread::sleep(due.saturating_sub(started.elapsed()));
        }
    }
    Ok(match request.formatter {
        Formatter::Json => format!("{}\n", json!({"messages": done, "stayed": stayed})),
        Formatter::Table if request.quiet => String::new(),
        Formatter::Table => {
            let answer = json!({"messages": done});
            let mut text = super::fill_sentence(said, request, &answer);
            if stayed > 0 {
                text += &format!("{stayed} stayed: their target queue is missing or full\n");
            }
            text
        }
    })
}

/// Asks the broker what all steps together would lose. Counting is not slowed by `--rate`.
pub(super) fn losses(request: &Request) -> Result<Vec<Loss>, CtlError> {
    number(request, "count")?;
    number(request, "rate")?;
    let mut args = request.args.clone();
    args.remove("rate");
    super::dry_run::ask_broker(request, request.command.name, args.into())
}

/// Parses an option that is a number of at least 1.
pub(super) fn number(request: &Request, name: &str) -> Result<Option<u64>, CtlError> {
    let Some(value) = request.args.get(name) else { return Ok(None) };
    let positive = value.as_u64().filter(|&number| number > 0);
    let bad = || CtlError::Usage(format!("--{name}: expected a number of at least 1, got {value}"));
    positive.map(Some).ok_or_else(bad)
}
