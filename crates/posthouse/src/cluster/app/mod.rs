//! Forms clusters as scripts for RabbitMQ's image do: with `stop_app`, `reset`, `join_cluster` and `start_app`.
//!
//! A container ends with its first process. So the broker stops as it always does, and the process then executes the
//! program again under the same process id. Joining and converting are the usual steps of a start: these commands only
//! leave a [`note`], from which the next start takes its cluster settings.

mod invitation;
pub(crate) mod note;
mod stopped;

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

use posthouse_admin::losses::restart::transient_messages;
use posthouse_control::app::{self, Reply};
use posthouse_node::broker::Broker;

use crate::config::Loaded;
use crate::config::rabbitmq::Image;
use crate::{cli, serve};
pub(crate) use invitation::wait_for_newcomer;

/// Set for the run of the program that follows `stop_app`.
const STOPPED_VARIABLE: &str = "POSTHOUSE_APP_STOPPED";

/// What the process does when its present phase has ended. It exits if this is not set.
static NEXT: OnceLock<Phase> = OnceLock::new();

#[derive(Clone, Copy)]
enum Phase {
    Running,
    Stopped,
}

/// Runs `rabbitmq-server`, and returns when the process is to exit.
pub(crate) fn serve(loaded: &mut Loaded, when_ready: &str) -> ExitCode {
    if Image::detect().is_none() {
        return serve::serve(loaded, when_ready);
    }
    let code = if std::env::var_os(STOPPED_VARIABLE).is_some() {
        stopped::wait(&loaded.settings).map(|()| ExitCode::SUCCESS)
    } else {
        app::install(Box::new(|command, _| (command == "stop_app").then(|| Ok(change_to(Phase::Stopped)))));
        note::apply(&mut loaded.settings).map(|()| serve::serve(loaded, when_ready))
    };
    if code == Ok(ExitCode::SUCCESS) {
        enter_next_phase();
    }
    code.unwrap_or_else(|problem| cli::fail(cli::STATE, format_args!("{problem}")))
}

/// Ends a phase in which no broker serves clients.
pub(super) fn end_phase() {
    enter_next_phase();
    std::process::exit(0);
}

/// Logs what the broker loses if the process is about to change its phase. Its clients must be gone.
pub(crate) fn log_losses(broker: &Broker) {
    if NEXT.get().is_none() {
        return;
    }
    // The counts of long backlogs are estimates.
    tracing::warn!(
        "the broker stops inside its process: only persistent messages of durable queues are kept"
    );
    for loss in transient_messages(broker) {
        tracing::warn!(count = loss.count, "stopping the broker loses {} of {}", loss.what, loss.of);
    }
}

fn change_to(phase: Phase) -> Reply {
    NEXT.get_or_init(|| phase);
    Reply::Stop
}

/// Returns only if there is no next phase.
fn enter_next_phase() {
    let Some(phase) = NEXT.get() else { return };
    let (Ok(error) | Err(error)) = std::env::current_exe().map(|program| {
        let mut again = Command::new(program);
        again.arg0("rabbitmq-server").args(std::env::args_os().skip(1));
        match phase {
            Phase::Running => again.env_remove(STOPPED_VARIABLE).exec(),
            Phase::Stopped => again.env(STOPPED_VARIABLE, "true").exec(),
        }
    });
    cli::warn(format_args!("cannot execute the program again: {error}"));
    std::process::exit(cli::STATE.into());
}
