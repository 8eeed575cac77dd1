//! Shovels, federation and the migration from RabbitMQ.

use super::{Answer, Command, DONE, DryRun, Rest, text};
use crate::ctl::migrate;

const COLUMNS: &[&str] = &[
    "vhost",
    "component",
    "name",
    "kind",
    "object",
    "id",
    "node",
    "state",
    "since",
    "error",
    "src_uri",
    "src_queue",
    "src_exchange",
    "src_address",
    "src_subscription",
    "dest_uri",
    "dest_queue",
    "dest_exchange",
    "dest_address",
    "forwarded",
    "rate",
    "unroutable",
    "pending",
    "lag",
    "refused",
    "failed_deliveries",
    "user",
    "user_deleted",
];

const OF_ONE: Command = Command { positional: &["name"], vhost: true, ..DONE };

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_links",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing shovels and federation links ...",
            shown: &["vhost", "name", "kind", "object", "state", "rate", "lag", "error"],
            columns: COLUMNS,
        },
        about: "the shovels and federation links of all virtual hosts and nodes",
        details: "The error of a running link is its last one.",
        ..DONE
    },
    Command {
        name: "shovel_status",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing shovels ...",
            shown: &["vhost", "name", "state", "src_uri", "dest_uri", "forwarded", "lag", "error"],
            columns: COLUMNS,
        },
        about: "only the shovels",
        ..DONE
    },
    Command {
        name: "federation_status",
        rest: Rest::Columns,
        flags: &["only_down"],
        answer: Answer::Rows {
            title: "Listing federation links ...",
            shown: &["vhost", "name", "kind", "object", "id", "state", "src_uri", "lag", "error"],
            columns: COLUMNS,
        },
        about: "only the federation links",
        ..DONE
    },
    Command {
        name: "pause_link",
        options: &[text("component")],
        answer: Answer::Done("Pausing \"{name}\" in vhost \"{vhost}\" ..."),
        about: "stop a shovel or all links of an upstream, until resume_link",
        details: "Messages wait at the source. --component is needed if a shovel and an upstream have the same name.",
        ..OF_ONE
    },
    Command {
        name: "resume_link",
        options: &[text("component")],
        answer: Answer::Done("Resuming \"{name}\" in vhost \"{vhost}\" ..."),
        about: "start a shovel or the links of an upstream that are paused",
        ..OF_ONE
    },
    Command {
        name: "restart_shovel",
        answer: Answer::Done("Restarting shovel \"{name}\" in vhost \"{vhost}\" ..."),
        about: "have a shovel connect anew",
        ..OF_ONE
    },
    Command {
        name: "delete_shovel",
        answer: Answer::Done("Deleting shovel \"{name}\" in vhost \"{vhost}\" ..."),
        dry_run: DryRun::ByBroker,
        about: "stop a shovel, and clear its parameter",
        ..OF_ONE
    },
    Command {
        name: "restart_federation_link",
        positional: &["id"],
        answer: Answer::Done("Restarting federation link {id} ..."),
        about: "have the link with this id from federation_status begin anew",
        ..DONE
    },
    Command {
        name: "migrate",
        positional: &["step"],
        options: &[text("from"), text("user"), text("password_file"), text("cacertfile"), text("amqp_uri")],
        required: &["from"],
        answer: Answer::Text,
        about: "move a running RabbitMQ here: plan, start, status, finish or abort",
        details: "--from is the URL of RabbitMQ's HTTP API. Its user must be an administrator with permissions in all \
                  virtual hosts; name it in the URL, or with --user and --password-file. The broker reaches RabbitMQ \
                  by AMQP on the same host, unless --amqp-uri says otherwise.",
        by_ctl: Some(migrate::run),
        ..DONE
    },
];
