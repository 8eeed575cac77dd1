//! The type of a command: name, arguments, columns and texts. The commands are in tables by subject, in the modules
//! below.

mod audit;
mod broker;
mod checks;
mod cluster;
mod connections;
mod databases;
mod definitions;
#[cfg(feature = "links")]
mod links;
#[cfg(feature = "cluster")]
mod moves;
mod mqtt;
mod policies;
mod protection;
mod queues;
mod records;
#[cfg(feature = "cluster")]
mod replicas;
mod schemas;
#[cfg(feature = "backups")]
mod standby;
#[cfg(feature = "cluster")]
mod stopped;
mod streams;
mod subjects;
#[cfg(feature = "tiering")]
mod tiering;
mod topics;
mod topology;
mod upgrades;
mod users;
mod vhosts;

use std::fmt::Write;

use posthouse_admin::losses::Loss;
use serde_json::Value;

use super::client::{CtlError, Target};
use super::command_line::Request;
pub(crate) use broker::STATUS;
pub(super) use records::browse_topic;

/// The tables of commands with their titles, in the order of `help`.
pub(crate) const SUBJECTS: &[(&str, &[Command])] = &[
    ("Users and permissions", users::COMMANDS),
    ("Audit log", audit::COMMANDS),
    ("Virtual hosts", vhosts::COMMANDS),
    ("Queues and messages", queues::COMMANDS),
    ("Streams", streams::COMMANDS),
    ("Topics, consumer groups and ACLs", topics::COMMANDS),
    ("Records of topics", records::COMMANDS),
    #[cfg(feature = "tiering")]
    ("Tiered streams", tiering::COMMANDS),
    ("Exchanges, bindings and consumers", topology::COMMANDS),
    ("Connections", connections::COMMANDS),
    ("MQTT clients", mqtt::COMMANDS),
    ("Policies and parameters", policies::COMMANDS),
    ("Schemas", schemas::COMMANDS),
    ("Schema registry", subjects::COMMANDS),
    ("Databases", databases::COMMANDS),
    #[cfg(feature = "links")]
    ("Shovels, federation and migration", links::COMMANDS),
    ("Definitions", definitions::COMMANDS),
    ("Backups and encryption", protection::COMMANDS),
    #[cfg(feature = "backups")]
    ("Standbys", standby::COMMANDS),
    ("Clusters", cluster::COMMANDS),
    #[cfg(feature = "cluster")]
    ("Replicas and leaders", replicas::COMMANDS),
    #[cfg(feature = "cluster")]
    ("Moving data", moves::COMMANDS),
    #[cfg(feature = "cluster")]
    ("Stopped nodes", stopped::COMMANDS),
    ("Upgrades", upgrades::COMMANDS),
    ("The broker", broker::COMMANDS),
    ("Health checks", checks::COMMANDS),
];

/// One command.
#[derive(Debug)]
pub(crate) struct Command {
    /// rabbitmqctl's name, which is also its name on the control socket.
    pub(crate) name: &'static str,
    /// Names of its arguments on the control socket, in rabbitmqctl's order.
    pub(crate) positional: &'static [&'static str],
    /// Further arguments.
    pub(crate) rest: Rest,
    /// Whether it takes `-p VHOST`.
    pub(crate) vhost: bool,
    /// Options of its own that take a value.
    pub(crate) options: &'static [CtlOption],
    /// Options that are required.
    pub(crate) required: &'static [&'static str],
    /// Flags of its own, such as `if_empty` for `--if-empty`.
    pub(crate) flags: &'static [&'static str],
    /// The form of its answer.
    pub(crate) answer: Answer,
    /// A description in one short line.
    pub(crate) about: &'static str,
    /// Further explanation for its help page.
    pub(crate) details: &'static str,
    /// Carries it out, unless it is one request of its name with its arguments.
    pub(crate) by_ctl: Option<Procedure>,
    /// Who counts what it would lose.
    pub(crate) dry_run: DryRun,
}

/// Who counts what a command would lose, for `--dry-run` and for the notice before the command runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DryRun {
    /// Nobody: the command loses nothing, or it has `dry_run` among its own flags and prints a plan.
    None,
    /// The broker, which is given the command's name and arguments.
    ByBroker,
    /// This function.
    ByCtl(fn(&Request) -> Result<Vec<Loss>, CtlError>),
}

/// Carries out a command, and returns its answer.
type Procedure = fn(&Request, &Target) -> Result<Value, CtlError>;

/// An option with a value.
#[derive(Debug)]
pub(crate) struct CtlOption {
    /// Its name on the control socket, such as `apply_to` for `--apply-to`.
    pub(crate) name: &'static str,
    /// The type of its value.
    pub(crate) kind: OptionKind,
    /// Its value when it is not given; none leaves it out.
    pub(crate) default: Option<&'static str>,
}

/// An option with a text and no default.
const fn text(name: &'static str) -> CtlOption {
    CtlOption { name, kind: OptionKind::Text, default: None }
}

/// The type of an option's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OptionKind {
    /// Any text.
    Text,
    /// Any text, as often as wanted.
    Texts,
    /// A whole number.
    Number,
    /// `NAME=VALUE`, as often as wanted.
    Pairs,
}

impl CtlOption {
    /// Returns the option as it is written on the command line.
    pub(crate) fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }
}

/// Arguments after the positional ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rest {
    /// Nothing.
    None,
    /// The last argument is a password, which is prompted for if missing.
    Password,
    /// Like `Password`, for a new password.
    NewPassword,
    /// The last argument may be missing: a file is read from standard input.
    File,
    /// Any number of words that make a list of that name.
    List(&'static str),
    /// Names of columns.
    Columns,
    /// A queue, unless an option names the destination, and the body of a message.
    Message,
}

/// The form of a command's answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    /// A sentence.
    Done(&'static str),
    /// A text, which `--quiet` does not suppress.
    Text,
    /// A table.
    Rows {
        /// The line above the table.
        title: &'static str,
        /// The columns shown unless others are named.
        shown: &'static [&'static str],
        /// All columns.
        columns: &'static [&'static str],
    },
    /// The number of messages published.
    Published,
    /// Messages, for the file that the last argument names.
    MessagesExported,
    /// How many messages of such a file were published.
    MessagesImported,
    /// A sentence, after as many steps as it takes.
    Steps(&'static str),
    /// All definitions, for the file that the argument names.
    Document,
    /// The result of an import.
    Imported,
    /// The broker's state.
    Status,
    /// The paths of new certificates; no broker is asked.
    Certificates,
}

impl Command {
    /// Returns whether its last argument is a password, which may come from standard input.
    pub(crate) fn takes_password(&self) -> bool {
        matches!(self.rest, Rest::Password | Rest::NewPassword)
    }

    /// Returns whether its last argument may be missing.
    pub(crate) fn last_is_optional(&self) -> bool {
        self.takes_password() || self.rest == Rest::File
    }

    /// Returns whether `--dry-run` lists what the command would lose.
    pub(crate) fn counts_losses(&self) -> bool {
        !matches!(self.dry_run, DryRun::None)
    }

    /// Returns the command's own flags, and `dry_run` if it counts losses.
    pub(crate) fn all_flags(&self) -> impl Iterator<Item = &'static str> {
        self.flags.iter().copied().chain(self.counts_losses().then_some("dry_run"))
    }

    /// Returns the synopsis.
    pub(crate) fn usage(&self) -> String {
        let mut text = self.name.to_owned();
        if self.vhost {
            text += " [-p VHOST]";
        }
        for option in self.options {
            let (flag, mut value) = (option.flag(), option.name.to_uppercase());
            if option.kind == OptionKind::Pairs {
                value = "NAME=VALUE".to_owned();
            }
            // Writing to a string cannot fail.
            let _ = match self.required.contains(&option.name) {
                true if option.kind == OptionKind::Texts => write!(text, " {flag} {value}..."),
                true => write!(text, " {flag} {value}"),
                false if option.kind == OptionKind::Pairs => write!(text, " [{flag} {value}]..."),
                false => write!(text, " [{flag} {value}]"),
            };
        }
        for flag in self.all_flags() {
            let _ = write!(text, " [--{}]", flag.replace('_', "-"));
        }
        for (index, name) in self.positional.iter().enumerate() {
            let optional = self.last_is_optional() && index + 1 == self.positional.len();
            let name = name.to_uppercase();
            let _ = if optional { write!(text, " [{name}]") } else { write!(text, " {name}") };
        }
        match self.rest {
            Rest::List(name) => text += &format!(" [{}...]", name.trim_end_matches('s').to_uppercase()),
            Rest::Columns => text += " [COLUMN...]",
            Rest::Message => text += " [QUEUE] [BODY]",
            Rest::None | Rest::Password | Rest::NewPassword | Rest::File => {}
        }
        text
    }
}

/// Returns every command, in the order of `help`.
pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    SUBJECTS.iter().flat_map(|(_, commands)| *commands)
}

/// Returns the command of that name.
pub(crate) fn find(name: &str) -> Option<&'static Command> {
    all().find(|command| command.name == name)
}

/// Returns whether this is an option of some command that takes a value.
pub(crate) fn takes_value(flag: &str) -> bool {
    all().flat_map(|command| command.options).any(|option| option.flag() == flag)
}

/// Defaults for the tables of commands.
const DONE: Command = Command {
    name: "",
    positional: &[],
    rest: Rest::None,
    vhost: false,
    options: &[],
    required: &[],
    flags: &[],
    answer: Answer::Done(""),
    about: "",
    details: "",
    by_ctl: None,
    dry_run: DryRun::None,
};
