//! The commands that concern the process rather than its broker: `stop_app`, and those that follow until `start_app`.
//! Only a process that can outlive its broker answers them.

use std::sync::OnceLock;

use serde_json::Value;

use crate::commands::{Failure, Outcome};

/// What a node says that it waits for after `stop_app`.
pub const STOPPED: &str = "start_app";

/// The result of a command for the process.
pub enum Reply {
    /// The command has this answer.
    Done(Value),
    /// The node is to end as it does after `stop`.
    Stop,
}

/// Takes the name and arguments of a command, and returns `None` if the command is not for the process. It may block.
pub type Handler = Box<dyn Fn(&str, &Value) -> Option<Result<Reply, String>> + Send + Sync>;

static HANDLER: OnceLock<Handler> = OnceLock::new();

/// Sets the handler of this process. Only the first call has an effect.
pub fn install(handler: Handler) {
    HANDLER.get_or_init(|| handler);
}

pub(crate) fn is_installed() -> bool {
    HANDLER.get().is_some()
}

pub(crate) fn answer(command: &str, args: &Value) -> Option<Result<Outcome, Failure>> {
    Some(match HANDLER.get()?(command, args)? {
        Ok(Reply::Done(answer)) => Ok(Outcome::Done(answer)),
        Ok(Reply::Stop) => Ok(Outcome::Stop),
        Err(problem) => Err(Failure::state(problem)),
    })
}
