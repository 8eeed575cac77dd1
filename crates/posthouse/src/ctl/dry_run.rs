//! Says what a command would lose: instead of running it with `--dry-run`, and otherwise just before it runs.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use posthouse_admin::losses::Loss;
use posthouse_control::commands::DRY_RUN;
use serde_json::{Value, json};

use super::client::{self, CtlError};
use super::command_line::{Formatter, Request};
use super::commands::{Answer, DryRun};
use crate::cli;
use crate::output::one_line::json_line;

/// How long a real command waits for the broker to count.
const NOTICE_PATIENCE: Duration = Duration::from_secs(5);
/// The most losses that are printed before a real command.
const NOTICE_LINES: usize = 20;

/// Makes the dry run of a command, and returns the text to print.
pub(super) fn run(request: &Request) -> Result<String, CtlError> {
    let losses = count(request)?;
    Ok(match request.formatter {
        Formatter::Json => json_line(&json!(losses)),
        Formatter::Table if request.is_csv => super::table::csv(&columns(), &rows(&losses), request.headers),
        Formatter::Table if request.quiet => bare_table(&losses, request.headers),
        Formatter::Table => table(&losses),
    })
}

/// Prints what a command is about to lose. A failure to count is not reported: if the command fails for the same
/// reason, it says so itself.
pub(super) fn give_notice(request: &Request) {
    // An import gives its own notice, because its input may be readable only once.
    if !matches!(request.command.answer, Answer::Imported) {
        give_notice_of(request, &count);
    }
}

/// Like [`give_notice`], with the function that counts.
pub(super) fn give_notice_of(request: &Request, count: &dyn Fn(&Request) -> Result<Vec<Loss>, CtlError>) {
    if request.quiet || request.formatter == Formatter::Json {
        return;
    }
    let began = Instant::now();
    match count(request) {
        Ok(losses) => announce(&losses),
        Err(_) if began.elapsed() >= NOTICE_PATIENCE => {
            cli::warn(format_args!("the broker did not count in time what this command loses"));
        }
        Err(_) => {}
    }
}

fn count(request: &Request) -> Result<Vec<Loss>, CtlError> {
    let mut losses = match request.command.dry_run {
        DryRun::None => Vec::new(),
        DryRun::ByBroker => ask_broker(request, request.command.name, request.args.clone().into())?,
        DryRun::ByCtl(count) => count(request)?,
    };
    losses.retain(|loss| !loss.is_nothing());
    Ok(losses)
}

/// Asks the broker what a command of the control socket would lose.
pub(super) fn ask_broker(request: &Request, command: &str, args: Value) -> Result<Vec<Loss>, CtlError> {
    ask_with_payload(request, command, args, &[])
}

/// Like [`ask_broker`], for a command whose line is followed by bytes.
pub(super) fn ask_with_payload(
    request: &Request,
    command: &str,
    args: Value,
    payload: &[u8],
) -> Result<Vec<Loss>, CtlError> {
    let mut broker = super::target(request)?;
    if !request.is_dry_run {
        broker.timeout = Some(broker.timeout.unwrap_or(NOTICE_PATIENCE).min(NOTICE_PATIENCE));
    }
    match client::ask(&broker, DRY_RUN, json!({"command": command, "args": args}), payload) {
        Err(CtlError::Usage(problem)) if problem.starts_with(&format!("command {DRY_RUN:?}")) => Err(
            CtlError::State("--dry-run needs a broker of release 0.5 or later; nothing was changed".into()),
        ),
        answer => serde_json::from_value(answer?)
            .map_err(|error| CtlError::State(format!("expected a list of losses from the broker: {error}"))),
    }
}

/// Formats the result of a dry run.
pub(crate) fn table(losses: &[Loss]) -> String {
    match losses.iter().all(Loss::is_nothing) {
        true => "Dry run: nothing was changed, and nothing would be lost.\n".to_owned(),
        false => format!("Dry run: nothing was changed. This would be lost:\n{}", bare_table(losses, true)),
    }
}

/// Prints losses on standard error, because scripts parse the standard output.
pub(crate) fn announce(losses: &[Loss]) {
    let mut losses = losses.iter().filter(|loss| !loss.is_nothing());
    for loss in losses.by_ref().take(NOTICE_LINES) {
        cli::warn(format_args!("about to lose {} ({}): {}", loss.what, number(loss), loss.of));
    }
    if let more @ 1.. = losses.count() {
        cli::warn(format_args!("and {more} more"));
    }
}

fn bare_table(losses: &[Loss], headers: bool) -> String {
    super::table::table(&columns(), &rows(losses), headers, std::io::stdout().is_terminal())
}

fn columns() -> [String; 3] {
    ["count", "what", "of"].map(str::to_owned)
}

fn rows(losses: &[Loss]) -> Value {
    let losses = losses.iter().filter(|loss| !loss.is_nothing());
    losses.map(|loss| json!({"count": number(loss), "what": loss.what, "of": loss.of})).collect()
}

pub(super) fn number(loss: &Loss) -> String {
    loss.count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}
