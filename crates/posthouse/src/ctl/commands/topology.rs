//! Exchanges, bindings and consumers.

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_exchanges",
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing exchanges for vhost {vhost} ...",
            shown: &["name", "type"],
            columns: &[
                "name",
                "type",
                "durable",
                "auto_delete",
                "internal",
                "arguments",
                "policy",
                "operator_policy",
                "effective_policy_definition",
                "vhost",
            ],
        },
        about: "exchanges",
        ..DONE
    },
    Command {
        name: "declare_exchange",
        positional: &["name"],
        vhost: true,
        options: &[CtlOption { name: "type", kind: OptionKind::Text, default: Some("direct") }, ARGUMENTS],
        flags: &["transient", "auto_delete", "internal"],
        answer: Answer::Done("Declared exchange '{name}' in vhost '{vhost}'"),
        about: "declare an exchange, durable unless --transient",
        details: "ARGUMENTS are a JSON object.",
        ..DONE
    },
    Command {
        name: "delete_exchange",
        positional: &["name"],
        vhost: true,
        flags: &["if_unused"],
        answer: Answer::Done("Deleted exchange '{name}' in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "delete an exchange and its bindings",
        ..DONE
    },
    Command {
        name: "declare_binding",
        positional: &["source", "destination"],
        vhost: true,
        options: BINDING_OPTIONS,
        flags: &["to_exchange"],
        answer: Answer::Done("Bound '{destination}' to exchange '{source}' in vhost '{vhost}'"),
        about: "bind a queue, or with --to-exchange an exchange, to the exchange SOURCE",
        details: "ARGUMENTS are a JSON object.",
        ..DONE
    },
    Command {
        name: "delete_binding",
        positional: &["source", "destination"],
        vhost: true,
        options: BINDING_OPTIONS,
        flags: &["to_exchange"],
        answer: Answer::Done("Unbound '{destination}' from exchange '{source}' in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "remove the binding with this key and these arguments, if it exists",
        ..DONE
    },
    Command {
        name: "list_bindings",
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing bindings for vhost {vhost}...",
            shown: BINDING_COLUMNS,
            columns: &[
                "source_name",
                "source_kind",
                "destination_name",
                "destination_kind",
                "routing_key",
                "arguments",
                "vhost",
            ],
        },
        about: "bindings",
        ..DONE
    },
    Command {
        name: "list_consumers",
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing consumers in vhost {vhost} ...",
            shown: &[
                "queue_name",
                "channel_pid",
                "consumer_tag",
                "ack_required",
                "prefetch_count",
                "active",
                "arguments",
            ],
            columns: CONSUMER_COLUMNS,
        },
        about: "consumers",
        ..DONE
    },
];

const ARGUMENTS: CtlOption = CtlOption { name: "arguments", kind: OptionKind::Text, default: None };

const BINDING_OPTIONS: &[CtlOption] =
    &[CtlOption { name: "routing_key", kind: OptionKind::Text, default: None }, ARGUMENTS];

const BINDING_COLUMNS: &[&str] =
    &["source_name", "source_kind", "destination_name", "destination_kind", "routing_key", "arguments"];

const CONSUMER_COLUMNS: &[&str] = &[
    "queue_name",
    "channel_pid",
    "connection",
    "channel",
    "consumer_tag",
    "ack_required",
    "prefetch_count",
    "active",
    "activity_status",
    "consumer_timeout",
    "exclusive",
    "priority",
    "arguments",
    "consumer",
    "vhost",
];
