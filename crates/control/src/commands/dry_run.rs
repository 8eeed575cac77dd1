//! Answers what a command would lose, without running it.
//!
//! A dry run is a command of its own, with the real command as its argument. A broker or node of an earlier release
//! therefore refuses it, whereas it might overlook a further field and run the real command.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Command, DRY_RUN, Failure, Shared, Subject, complaint, rows};
use crate::caller::Caller;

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
pub(super) fn run(
    shared: &Shared,
    caller: &Caller,
    command: Command,
    payload: &[u8],
) -> Result<Value, Failure> {
    let mut losses = match command.0 {
        Subject::Queues(command) => super::queues::losses(shared, command),
        Subject::Messages(command) => super::messages::losses(shared, command),
        Subject::Topology(command) => super::topology::losses(shared, caller, command),
        Subject::Connections(command) => super::connections::losses(shared, command),
        Subject::Cluster(command) => super::cluster::losses(shared, command),
        Subject::Replicas(command) => super::replicas::losses(shared, &command),
        Subject::Users(command) => super::users::losses(shared, command),
        Subject::Vhosts(command) => super::vhosts::losses(shared, command),
        Subject::Policies(command) => super::policies::losses(shared, command),
        Subject::Parameters(command) => super::parameters::losses(shared, command),
        Subject::Schemas(command) => super::schemas::losses(shared, command),
        Subject::Links(command) => super::links::losses(shared, command),
        Subject::Moves(command) => super::moves::losses(shared, command),
        Subject::Protection(command) => super::protection::losses(shared, command),
        Subject::Streams(command) => super::streams::losses(shared, command),
        Subject::Definitions(command) => super::definitions::losses(shared, &command, payload),
        Subject::Broker(command) => super::broker::losses(shared, &command),
        Subject::Topics(command) => super::topics::losses(shared, caller, command),
        _ => Err(missing()),
    }?;
    losses.retain(|loss| !loss.is_nothing());
    Ok(rows(losses))
}

/// Returns the failure for a command without a dry run.
pub(super) fn missing() -> Failure {
    Failure::usage("this command has no dry run")
}
