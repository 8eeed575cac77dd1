//! Errors in the configuration, one line each.

use std::fmt;
use std::path::PathBuf;

/// Where a value came from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// The default value.
    Default,
    /// A line (from 1) of the configuration file.
    File { path: PathBuf, line: usize },
    /// An environment variable.
    Env(String),
    /// A command-line flag.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Env(name) => write!(f, "env {name}"),
            Self::Flag(flag) => f.write_str(flag),
        }
    }
}

/// An error in the settings.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// The file cannot be read.
    #[error("configuration file {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    /// The file is not TOML.
    #[error("{}:{line}: expected TOML: {why}", path.display())]
    Syntax { path: PathBuf, line: usize, why: String },
    /// No such section or key.
    #[error("{origin}: {name} is not a setting, the nearest is {nearest}")]
    Unknown { origin: Origin, name: String, nearest: String },
    /// A setting of a feature that this build lacks.
    #[error("{origin}: {setting}: {why}")]
    Absent { origin: Origin, setting: String, why: String },
    /// A key of RabbitMQ or Kafka without which the broker would be less safe, or lose messages.
    #[error("{origin}: {key} cannot be honoured: {why}")]
    Unsafe { origin: Origin, key: String, why: String },
    /// The volume of RabbitMQ's image has been used by RabbitMQ.
    #[error(
        "{} holds RabbitMQ's data, which Posthouse cannot read and has not changed: use a new volume, and move \
         the messages from a running RabbitMQ with posthouse ctl migrate",
        path.display()
    )]
    DataOfRabbitMq { path: PathBuf },
    /// The volume of Kafka's image has been used by Kafka.
    #[error(
        "{} holds Kafka's data, which Posthouse cannot read and has not changed: use a new volume, and copy the \
         records from a running Kafka with MirrorMaker",
        path.display()
    )]
    DataOfKafka { path: PathBuf },
    /// An invalid value of a known setting.
    #[error("{origin}: {setting}: expected {expected}, got {got}")]
    Value { origin: Origin, setting: String, expected: String, got: String },
}
