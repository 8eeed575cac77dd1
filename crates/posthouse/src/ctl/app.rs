//! `stop_app`, `start_app` and the commands between them. Each returns when the process is ready for the next one.

use std::time::{Duration, Instant};

use posthouse_admin::losses::Loss;
use posthouse_control::app::STOPPED;
use serde_json::{Value, json};

use super::client::{self, CtlError, PATIENCE, Target};
use super::command_line::Request;
use super::procedures::{Done, ask};
use crate::cli;
use crate::config::rabbitmq::Image;

/// How long a broker that a script has just started in the background may take to open its socket.
const START_TIME: Duration = Duration::from_secs(10);

pub(super) fn stop(_: &Request, broker: &Target) -> Done {
    let mut asked = Ok(Value::Null);
    holds_within(broker.timeout.unwrap_or(START_TIME), || {
        asked = ask_to_stop(broker);
        Image::detect().is_none() || !matches!(asked, Err(CtlError::State(_)))
    });
    asked?;
    match holds_within(broker.timeout.unwrap_or(PATIENCE), || is_stopped(broker)) {
        true => Ok(Value::Null),
        false => Err(CtlError::State("stop_app: the broker has not stopped in time".to_owned())),
    }
}

fn ask_to_stop(broker: &Target) -> Done {
    let local = Target { node: None, ..broker.clone() };
    // A node that does not run passes no command on.
    if broker.node.is_some()
        && let Ok(own) = ask(&local, "check_running")
        && own["node"] != ask(broker, "check_running")?["node"]
    {
        return Err(CtlError::Usage(
            "stop_app: run this on the node itself, as start_app must be".to_owned(),
        ));
    }
    ask(broker, "stop_app")
}

pub(super) fn start(_: &Request, broker: &Target) -> Done {
    if !is_stopped(broker) {
        return ask(broker, "check_running");
    }
    ask(broker, "start_app")?;
    client::wait_for_broker(broker);
    let (running, nodes) = (ask(broker, "check_running")?, ask(broker, "cluster_status")?);
    let is_joining = |row: &Value| row["name"] == running["node"] && row["state"] == "joining";
    if nodes.as_array().is_some_and(|nodes| nodes.iter().any(is_joining)) {
        client::ask(broker, "join_cluster", json!({"node": running["node"]}), &[])?;
    }
    Ok(running)
}

pub(super) fn join(request: &Request, broker: &Target) -> Done {
    client::wait_for_broker_while(broker, &|| !is_stopped(broker));
    client::ask(broker, "join_cluster", json!({"node": request.args["node"]}), &[]).inspect(report)
}

/// Whether a request is RabbitMQ's `reset`, which the process of a stopped broker carries out.
pub(super) fn is_reset(request: &Request) -> bool {
    request.command.name == "reset" && request.data_dir.is_none() && Image::detect().is_some()
}

pub(super) fn reset(broker: &Target) -> Result<String, CtlError> {
    report(&ask(broker, "reset")?);
    Ok(String::new())
}

/// Says what was deleted or kept, even with `--quiet`.
fn report(answer: &Value) {
    answer["kept"].as_str().inspect(|why| cli::warn(format_args!("{why}")));
    for loss in serde_json::from_value::<Vec<Loss>>(answer["lost"].clone()).unwrap_or_default() {
        cli::warn(format_args!("deleted {} ({}): {}", loss.what, super::dry_run::number(&loss), loss.of));
    }
}

fn is_stopped(broker: &Target) -> bool {
    ask(broker, "ping").is_ok_and(|answer| answer["waiting_for"] == STOPPED)
}

fn holds_within(patience: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > patience {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}
