//! The program under RabbitMQ's names, by way of symbolic links: it then behaves as that command.

mod plugins;
mod server;

use std::path::Path;
use std::process::ExitCode;

use crate::ctl::{self, Manner};

/// Where RabbitMQ's packages have its configuration.
const CONFIG_DIRECTORY: &str = "/etc/rabbitmq";

/// Runs the command that the program's name stands for; none if that is no name of RabbitMQ's.
pub(crate) fn run() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let called = words.next()?;
    let words = || words.map(|word| word.to_string_lossy().into_owned()).collect();
    Some(match Path::new(&called).file_name()?.to_str()? {
        "rabbitmqctl"
        | "rabbitmq-diagnostics"
        | "rabbitmq-queues"
        | "rabbitmq-streams"
        | "rabbitmq-upgrade" => ctl::run(words(), Manner::RabbitMq),
        "rabbitmq-plugins" => plugins::run(words()),
        "rabbitmq-server" => server::run(words()),
        _ => return None,
    })
}
