//! Definitions and runtime parameters.

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "export_definitions",
        positional: &["file"],
        options: FORMAT,
        answer: Answer::Document,
        about: "write users, virtual hosts, policies, queues and so on to a file",
        details: "The file is RabbitMQ's JSON, with password hashes. With - it goes to standard output.",
        ..DONE
    },
    Command {
        name: "import_definitions",
        positional: &["file"],
        rest: Rest::File,
        vhost: true,
        options: FORMAT,
        answer: Answer::Imported,
        dry_run: DryRun::ByCtl(crate::ctl::definition_files::losses),
        about: "create the objects of such a file, from this broker or RabbitMQ",
        details: "Without FILE or with - it is read from standard input. -p is for a file that was exported from one \
                  virtual host.",
        ..DONE
    },
    Command {
        name: "set_parameter",
        positional: &["component", "name", "value"],
        vhost: true,
        answer: Answer::Done(
            "Setting runtime parameter \"{name}\" for component \"{component}\" to \"{value}\" in vhost \
             \"{vhost}\" ...",
        ),
        dry_run: DryRun::ByBroker,
        about: "set a parameter, JSON, of a component such as shovel or federation-upstream",
        ..DONE
    },
    Command {
        name: "clear_parameter",
        positional: &["component", "name"],
        vhost: true,
        answer: Answer::Done(
            "Clearing runtime parameter \"{name}\" for component \"{component}\" on vhost \"{vhost}\" ...",
        ),
        dry_run: DryRun::ByBroker,
        about: "clear a parameter, also one of another component that came with definitions",
        ..DONE
    },
    Command {
        name: "list_parameters",
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing runtime parameters for vhost \"{vhost}\" ...",
            shown: &["component", "name", "value"],
            columns: &["component", "name", "value"],
        },
        about: "parameters of a virtual host, without policies",
        ..DONE
    },
    Command {
        name: "set_global_parameter",
        positional: &["name", "value"],
        answer: Answer::Done("Setting global runtime parameter \"{name}\" to \"{value}\" ..."),
        about: "set a parameter, JSON, of the broker as a whole",
        ..DONE
    },
    Command {
        name: "clear_global_parameter",
        positional: &["name"],
        answer: Answer::Done("Clearing global runtime parameter \"{name}\" ..."),
        dry_run: DryRun::ByBroker,
        about: "clear a parameter of the broker as a whole",
        ..DONE
    },
    Command {
        name: "list_global_parameters",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing global runtime parameters ...",
            shown: &["name", "value"],
            columns: &["name", "value"],
        },
        about: "parameters of the broker as a whole",
        ..DONE
    },
];

const FORMAT: &[CtlOption] = &[CtlOption { name: "format", kind: OptionKind::Text, default: Some("json") }];
