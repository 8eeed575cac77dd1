//! `posthouse pub` and `posthouse sub`: messages from a shell and into one, by any protocol and with any broker.
//!
//! A message is sent when it was read, and acknowledged when it was written: a broken pipe loses none.

mod access;
mod destination;
pub(crate) mod format;
mod over_amqp;
mod over_http;
mod over_mqtt;
mod over_topics;
mod pub_command;
mod sub_command;

pub(crate) use pub_command::PubArgs;
pub(crate) use sub_command::SubArgs;

use std::process::ExitCode;

use crate::cli;

/// Exit code when fewer messages came in time than were asked for; `mosquitto_sub` has the same.
const TOO_LATE: u8 = 27;

/// Why a command ends without success.
#[derive(Debug)]
enum Failure {
    /// The request is wrong.
    Usage(String),
    /// The broker or the system refused the operation.
    State(anyhow::Error),
    /// The timeout expired.
    TooLate(String),
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::State(error.into())
    }
}

/// Publishes messages.
pub(crate) fn publish(mut args: PubArgs) -> ExitCode {
    let resolved = args.access.resolve(args.place.kafka_topic.is_some()).map_err(Failure::Usage);
    exit("pub", resolved.and_then(|()| pub_command::run(&args)))
}

/// Prints messages as they arrive.
pub(crate) fn subscribe(mut args: SubArgs) -> ExitCode {
    let resolved =
        args.access.resolve(args.place.kafka_topic.is_some() || args.browse).map_err(Failure::Usage);
    exit("sub", resolved.and_then(|()| sub_command::run(&args)))
}

fn exit(command: &str, result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(message)) => cli::fail(cli::USAGE, format_args!("{command}: {message}")),
        Err(Failure::State(error)) => cli::fail(cli::STATE, format_args!("{command}: {error:#}")),
        Err(Failure::TooLate(message)) => cli::fail(TOO_LATE, format_args!("{command}: {message}")),
    }
}
