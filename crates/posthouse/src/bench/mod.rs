//! `posthouse bench`: a load generator for any broker of AMQP 0-9-1 or MQTT, and reference measurements.
//!
//! As many threads as there are cores for each side, each with an event loop over its connections ([`event_loop`]);
//! large reads and writes, templates in which only numbers are patched: so that the broker is measured and not the
//! generator. Every body is numbered ([`payload`]) and every delivery checked ([`results::tally`]).

mod ahead;
mod amqp;
mod consuming;
mod event_loop;
mod modes;
mod mqtt;
mod pace;
mod payload;
mod phases;
mod publishing;
mod results;
mod shared;
mod window;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::cli;
use amqp::plan::{Plan, Workload};
use amqp::{flags, run};
use modes::{bindings, expiring, fdatasync, idle, sink, start};

/// Arguments of `posthouse bench`.
#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Subcommand, Debug)]
enum BenchCommand {
    /// Load an AMQP 0-9-1 broker, measure it, verify what arrives
    Amqp(Box<flags::AmqpArgs>),
    /// Load an MQTT broker, measure it, verify what arrives
    Mqtt(Box<mqtt::MqttArgs>),
    /// Measure write and fdatasync on a disk: the floor of durable confirms
    Fdatasync(fdatasync::FdatasyncArgs),
    /// Measure how long a broker takes from start to accepting: bench start -- COMMAND ARGS
    Start(start::StartArgs),
    /// Serve as a broker that only counts and repeats: the generator's own ceiling
    #[command(hide = true)]
    Sink(sink::SinkArgs),
}

/// Runs a benchmark. Exit code 1 when it cannot be run, or when the messages received differ from those sent.
pub(crate) fn run(args: BenchArgs) -> ExitCode {
    let result = match args.command {
        BenchCommand::Amqp(args) => match args.plan() {
            Ok(plan) => amqp(&plan),
            Err(message) => return cli::fail(cli::USAGE, format_args!("{message}")),
        },
        BenchCommand::Mqtt(args) => match args.check() {
            Ok(()) => mqtt(&args),
            Err(message) => return cli::fail(cli::USAGE, format_args!("{message}")),
        },
        BenchCommand::Fdatasync(args) => fdatasync::run(&args).map(|text| cli::print(&text)),
        BenchCommand::Start(args) => start::run(&args).map(|text| cli::print(&text)),
        BenchCommand::Sink(args) => sink::run(&args).map(|()| ExitCode::SUCCESS),
    };
    result.unwrap_or_else(|error| cli::fail(cli::STATE, format_args!("bench: {error:#}")))
}

fn amqp(plan: &Plan) -> Result<ExitCode> {
    crate::process::files::allow_many();
    let (text, json, complaint) = match plan.workload {
        Workload::Messages => outcome(run::run(plan)?)?,
        Workload::Connections(n) => objects(&idle::connections(plan, n)?)?,
        Workload::Declares(n) => objects(&idle::declares(plan, n)?)?,
        Workload::Bindings(n) => {
            let bindings = bindings::run(plan, n)?;
            (bindings.to_text(), serde_json::to_string(&bindings)?, None)
        }
        Workload::Expiring(n) => {
            let expiring = expiring::run(plan, n)?;
            (expiring.to_text(), serde_json::to_string(&expiring)?, expiring.complaint())
        }
    };
    Ok(print((text, json, complaint), plan.json))
}

fn mqtt(args: &mqtt::MqttArgs) -> Result<ExitCode> {
    crate::process::files::allow_many();
    let result = match args.idle_connections {
        Some(n) => objects(&mqtt::connections(args, n)?)?,
        None => outcome(mqtt::run(args)?)?,
    };
    Ok(print(result, args.json))
}

/// A result as text and as JSON, and its verification error, if any.
type Shown = (String, String, Option<String>);

fn print((text, json, complaint): Shown, as_json: bool) -> ExitCode {
    let printed = cli::print(&if as_json { json + "\n" } else { text });
    complaint.map_or(printed, |complaint| cli::fail(cli::STATE, format_args!("bench: {complaint}")))
}

fn outcome(outcome: run::Outcome) -> Result<Shown> {
    Ok((outcome.summary.to_text(), serde_json::to_string(&outcome.summary)?, outcome.complaint))
}

fn objects(objects: &idle::Objects) -> Result<Shown> {
    Ok((objects.to_text(), serde_json::to_string(objects)?, None))
}
