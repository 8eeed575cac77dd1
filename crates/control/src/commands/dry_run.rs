//! Answers what a command would lose, without running it.
//!
//! A dry run is a command of its own, with the real command as its argument. A broker or node of an earlier release
//! therefore refuses it, whereas it might overlook a further field and run the real command.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Command, DRY_RUN, Failure, Shared, Subject, complaint, rows};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    command: String,
    #[serde(default)]
    args: Map<String, Value>,
}

/// Reads the command that a dry run is about.
pub(super) fn parse(args: &Value) -> Result<Command, Failure> {
    let invalid = |error| Failure::usage(format!("{DRY_RUN}: {}", complaint(&error, args)));
    let Arguments { command, args } = Arguments::deserialize(args).map_err(invalid)?;
    Command::new(&command, &args.into())
}

/// Returns a row for each kind of thing that the command would lose.
pub(super) fn run(shared: &Shared, command: Command) -> Result<Value, Failure> {
    let mut losses = match command.0 {
        Subject::Streams(command) => super::streams::losses(shared, command),
        _ => Err(missing()),
    }?;
    losses.retain(|loss| !loss.is_nothing());
    Ok(rows(losses))
}

/// Returns the failure for a command without a dry run.
pub(super) fn missing() -> Failure {
    Failure::usage("this command has no dry run")
}
