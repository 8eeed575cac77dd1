//! Warm standbys.

use posthouse_admin::losses::Loss;
use serde_json::{Value, json};

use super::{Answer, Command, DONE, DryRun, Rest};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::Request;
use crate::ctl::dry_run;
use crate::output::terminal::warn;

const COLUMNS: &[&str] = &["name", "primary", "state", "lag_seconds", "lag_bytes", "problem"];

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "standby_status",
        rest: Rest::Columns,
        answer: Answer::Rows { title: "Listing standbys ...", shown: COLUMNS, columns: COLUMNS },
        about: "on a standby its state and lag, and on a primary's node those of its standbys",
        details: "A forced promotion loses at most what the primary has done in the last lag_seconds.",
        ..DONE
    },
    Command {
        name: "promote_standby",
        dry_run: DryRun::ByBroker,
        flags: &["force"],
        answer: Answer::Done("The standby is promoted, and serves {queues} queues with {messages} messages."),
        about: "demote the primary, and start this standby as a broker with all that it had",
        details: "--force does without the primary, and neither demotes it nor waits for it. That loses at most the \
                  lag of standby_status. The promotion goes on if this command is interrupted.",
        by_ctl: Some(promote),
        ..DONE
    },
    Command {
        name: "cancel_demotion",
        dry_run: DryRun::ByCtl(losses_of_cancelling),
        flags: &["force"],
        answer: Answer::Done("This broker {state}."),
        about: "let a demoted primary serve clients again",
        details: "It is refused unless the standby still follows. --force skips that check: if the standby is \
                  promoted, two brokers then serve the same queues.",
        ..DONE
    },
    Command {
        name: "forget_standby",
        dry_run: DryRun::ByBroker,
        positional: &["name"],
        answer: Answer::Done("Forgetting standby {name} ..."),
        about: "on a primary, drop what its nodes keep for a standby that is gone",
        ..DONE
    },
];

/// Without `--force` nothing is lost, so the real command does not wait for the standby twice.
fn losses_of_cancelling(request: &Request) -> Result<Vec<Loss>, CtlError> {
    match request.is_dry_run || request.args.get("force") == Some(&json!(true)) {
        true => dry_run::ask_broker(request, "cancel_demotion", request.args.clone().into()),
        false => Ok(Vec::new()),
    }
}

/// Promotes the standby, and waits until its broker has started.
fn promote(request: &Request, standby: &Target) -> Result<Value, CtlError> {
    let is_forced = request.args.get("force") == Some(&json!(true));
    let promoted =
        client::ask_for_long(standby, "promote_standby", json!({"force": is_forced}), &mut || true)?;
    if is_forced {
        warn(format_args!(
            "ctl: warning: what the primary has done in the last {:.1} seconds may be missing. This has not stopped \
             it: keep its clients away from it. Links, bridges, databases and backups wait for resume_external.",
            promoted["lag_ms"].as_f64().unwrap_or(0.0) / 1000.0
        ));
    }
    if let Some(rival) = promoted["rival"].as_str() {
        warn(format_args!(
            "ctl: warning: the primary was demoted for {rival}, whose later messages are missing too"
        ));
    }
    for warning in promoted["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        warn(format_args!("ctl: warning: {warning}"));
    }
    client::wait_for_broker(standby);
    client::ask(standby, "check_running", json!({}), &[]).map_err(|error| match error {
        CtlError::State(why) => {
            CtlError::State(format!("the standby is promoted, but its broker is not up: {why}"))
        }
        other => other,
    })?;
    Ok(promoted)
}
