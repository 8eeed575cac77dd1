//! `posthouse bench`: a load generator for any broker of AMQP 0-9-1, AMQP 1.0, MQTT, STOMP or Kafka, and
//! reference measurements.
//!
//! As many threads as there are cores for each side, each with an event loop over its connections (`event_loop.rs`);
//! large reads and writes, templates in which only numbers are patched: so that the broker is measured and not the
//! generator. Every body is numbered (`payload.rs`) and every delivery checked (`results/tally.rs`).

mod ahead;
mod amqp;
mod consuming;
mod event_loop;
mod kafka;
mod load;
mod logs;
mod modes;
mod mqtt;
mod pace;
mod payload;
mod phases;
mod publishing;
mod queues;
mod repeated;
mod results;
mod shared;
mod stream;
mod window;

use anyhow::Result;
use clap::{Args, Subcommand};

use amqp::plan::{Plan, Workload};
use amqp::{flags, run};
use modes::{bindings, expiring, fdatasync, idle, sink, start};

/// Arguments of `posthouse bench`.
#[derive(Args, Debug)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Subcommand, Debug)]
enum BenchCommand {
    /// Load an AMQP 0-9-1 broker, measure it, verify what arrives
    Amqp(Box<flags::AmqpArgs>),
    /// Load an MQTT broker, measure it, verify what arrives
    Mqtt(Box<mqtt::MqttArgs>),
    /// Load a broker of RabbitMQ's stream protocol, measure it, verify what arrives
    Stream(Box<stream::StreamArgs>),
    /// Load an AMQP 1.0 broker, measure it, verify what arrives
    Amqp10(Box<queues::QueueArgs>),
    /// Load a STOMP broker, measure it, verify what arrives
    Stomp(Box<queues::StompArgs>),
    /// Load a Kafka broker, measure it, verify what arrives
    Kafka(Box<kafka::KafkaArgs>),
    /// Measure write and fdatasync on a disk: the floor of durable confirms
    Fdatasync(fdatasync::FdatasyncArgs),
    /// Measure how long a broker takes from start to accepting: bench start -- COMMAND ARGS
    Start(start::StartArgs),
    /// Serve as a broker that only counts and repeats: the generator's own ceiling
    #[command(hide = true)]
    Sink(sink::SinkArgs),
}

/// What a benchmark has found.
#[derive(Debug, Default)]
pub struct Report {
    /// The result, in the form that was asked for.
    pub text: String,
    /// How the messages received differ from those sent.
    pub complaint: Option<String>,
}

/// Why a benchmark has no result.
#[derive(Debug)]
pub enum Failure {
    /// The flags do not go together.
    Usage(String),
    /// It could not be run to its end.
    Run(anyhow::Error),
}

/// Runs a benchmark, and prints its progress meanwhile.
///
/// # Errors
/// It has no result.
pub fn run(args: BenchArgs) -> Result<Report, Failure> {
    let plain = |text| Report { text, complaint: None };
    match args.command {
        BenchCommand::Amqp(args) => {
            let (name, plan) = (args.name.clone(), args.plan().map_err(Failure::Usage)?);
            warn_of_deletion(name.as_deref().filter(|_| plan.deletes_queues()));
            amqp(&plan)
        }
        BenchCommand::Mqtt(args) => {
            args.check().map_err(Failure::Usage)?;
            mqtt(&args)
        }
        BenchCommand::Stream(args) => {
            args.check().map_err(Failure::Usage)?;
            warn_of_deletion(args.load.name.as_deref());
            stream::run(&args).and_then(outcome).map(|shown| report(shown, args.load.json))
        }
        BenchCommand::Amqp10(args) => {
            args.check().map_err(Failure::Usage)?;
            on_queues(&queues::Amqp10(&args.uri), &args)
        }
        BenchCommand::Stomp(args) => {
            args.queues.check().map_err(Failure::Usage)?;
            on_queues(&queues::Stomp(args.uri()), &args.queues)
        }
        BenchCommand::Kafka(args) => {
            args.check().map_err(Failure::Usage)?;
            kafka::run(&args).and_then(outcome).map(|shown| report(shown, args.load.json))
        }
        BenchCommand::Fdatasync(args) => fdatasync::run(&args).map(plain),
        BenchCommand::Start(args) => start::run(&args).map(plain),
        BenchCommand::Sink(args) => sink::run(&args).map(|()| Report::default()),
    }
    .map_err(Failure::Run)
}

/// Warns on standard error if the user has chosen the names, which an application's queues may have too.
fn warn_of_deletion(name: Option<&str>) {
    let Some(name) = name else { return };
    let warning = format!(
        "posthouse: bench: warning: this run deletes the queues or streams that it uses ({name}-00000 and so on), \
         with any messages that they already hold"
    );
    results::report::print_live(&warning, true);
}

fn amqp(plan: &Plan) -> Result<Report> {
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
    Ok(report((text, json, complaint), plan.json))
}

fn mqtt(args: &mqtt::MqttArgs) -> Result<Report> {
    let result = match args.idle_connections {
        Some(n) => objects(&mqtt::connections(args, n)?)?,
        None => outcome(mqtt::run(args)?)?,
    };
    Ok(report(result, args.load.json))
}

fn on_queues(protocol: &impl queues::Protocol, args: &queues::QueueArgs) -> Result<Report> {
    let result = match args.idle_connections {
        Some(n) => objects(&queues::connections(protocol, args, n)?)?,
        None => {
            warn_of_deletion(args.load.name.as_deref());
            outcome(queues::run(protocol, args)?)?
        }
    };
    Ok(report(result, args.load.json))
}

/// A result as text and as JSON, and its verification error, if any.
type Shown = (String, String, Option<String>);

fn report((text, json, complaint): Shown, as_json: bool) -> Report {
    Report { text: if as_json { json + "\n" } else { text }, complaint }
}

fn outcome(outcome: run::Outcome) -> Result<Shown> {
    Ok((outcome.summary.to_text(), serde_json::to_string(&outcome.summary)?, outcome.complaint))
}

fn objects(objects: &idle::Objects) -> Result<Shown> {
    Ok((objects.to_text(), serde_json::to_string(objects)?, None))
}
