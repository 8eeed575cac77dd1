//! `rabbitmq-server`: the broker, with RabbitMQ's files and variables.

use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;

use super::CONFIG_DIRECTORY;
use crate::cli::{self, ServeArgs};
use crate::cluster::app;
use crate::config::Settings;
use crate::config::rabbitmq::Image;
use crate::ctl::SERVICE_DATA_DIR;

/// The Posthouse message broker, with RabbitMQ's configuration. -detached runs it in the background.
#[derive(Parser)]
#[command(name = "rabbitmq-server")]
struct Arguments {
    #[command(flatten)]
    serve: ServeArgs,
}

pub(super) fn run(mut words: Vec<String>) -> ExitCode {
    let is_detached = words.extract_if(.., |word| word == "-detached").count() > 0;
    let Arguments { serve: mut args } = Arguments::parse_from([String::new()].iter().chain(&words));
    let mut presets = vec![("POSTHOUSE__SERVER__RABBITMQ_VARIABLES", "true")];
    if Image::detect().is_none() {
        args.config = args.config.or_else(config_file);
        presets.push(("POSTHOUSE__SERVER__DATA_DIR", SERVICE_DATA_DIR));
        presets.extend(args.config.is_none().then_some(("POSTHOUSE__AMQP__LISTENERS", "0.0.0.0:5672")));
    }
    let mut loaded = match args.load(&presets) {
        Ok(loaded) => loaded,
        Err(error) => return cli::fail(cli::STATE, format_args!("{error}")),
    };
    // Before the other broker's pid file is overwritten, and while the operator can see it.
    if let Some(socket) =
        loaded.settings.server.control_path().filter(|path| UnixStream::connect(path).is_ok())
    {
        return cli::fail(cli::STATE, format_args!("a broker is running already, on {}", socket.display()));
    }
    if is_detached {
        return match detach(&words) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => cli::fail(cli::STATE, format_args!("cannot start in the background: {error}")),
        };
    }
    let pid_file = std::env::var_os("RABBITMQ_PID_FILE").map(PathBuf::from);
    if let Some(path) = &pid_file
        && let Err(error) = write_pid(path)
    {
        return cli::fail(cli::STATE, format_args!("RABBITMQ_PID_FILE: {}: {error}", path.display()));
    }
    let when_ready = ready_lines(&loaded.settings);
    let code = app::serve(&mut loaded, &when_ready);
    // `rabbitmqctl wait` would take the next start for a failed one. After a failure the file ends its wait.
    if let Some(path) = pid_file.filter(|_| code == ExitCode::SUCCESS) {
        let _ = std::fs::remove_file(path);
    }
    code
}

/// The lines of RabbitMQ's log for which Testcontainers and scripts wait. No log level hides them.
fn ready_lines(settings: &Settings) -> String {
    let secure = settings.amqp.tls_listeners.iter().map(|at| format!("started TLS (SSL) listener on {at}\n"));
    secure.chain(["Server startup complete\n".to_owned()]).collect()
}

fn write_pid(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(path, std::process::id().to_string())
}

/// The file that RabbitMQ would read, or its directory. The variable may lack the file's ending.
fn config_file() -> Option<PathBuf> {
    let Some(mut named) = std::env::var_os("RABBITMQ_CONFIG_FILE") else {
        return Some(CONFIG_DIRECTORY.into()).filter(|directory: &PathBuf| directory.exists());
    };
    if !Path::new(&named).is_file() && Path::new(&named).extension().is_none_or(|ending| ending != "conf") {
        named.push(".conf");
    }
    Some(named.into())
}

fn detach(words: &[String]) -> std::io::Result<()> {
    let mut broker = Command::new(std::env::current_exe()?);
    broker.arg0("rabbitmq-server").args(words).process_group(0);
    broker.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
}
