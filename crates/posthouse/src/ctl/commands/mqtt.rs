//! MQTT clients and their sessions.

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_mqtt_bridges",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing MQTT bridges ...",
            shown: &["name", "state", "messages", "sent", "received", "problem"],
            columns: &[
                "name",
                "vhost",
                "address",
                "state",
                "since",
                "node",
                "problem",
                "messages",
                "bytes",
                "messages_dropped",
                "sent",
                "received",
                "refused",
                "links",
                "client_id",
            ],
        },
        about: "bridges to other MQTT brokers, with the state of their links",
        ..DONE
    },
    Command {
        name: "list_mqtt_connections",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing MQTT connections ...",
            shown: &["client_id", "conn_name"],
            columns: &[
                "client_id",
                "conn_name",
                "node",
                "user",
                "vhost",
                "protocol",
                "peer_host",
                "peer_port",
                "host",
                "port",
                "ssl",
                "connected_at",
                "timeout",
                "clean_sess",
                "subscriptions",
                "messages",
                "messages_unacknowledged",
                "pid",
                "ssl_protocol",
                "ssl_key_exchange",
                "ssl_cipher",
                "ssl_hash",
                "ssl_login_name",
                "connection_state",
                "user_property",
                "will_msg",
                "retainer_pid",
                "exchange",
                "prefetch",
                "messages_unconfirmed",
                "recv_oct",
                "recv_cnt",
                "send_oct",
                "send_cnt",
                "send_pend",
            ],
        },
        by_ctl: Some(|request, broker| super::connections::list(request, broker, "pid")),
        about: "connections of MQTT clients, with their sessions",
        ..DONE
    },
    Command {
        name: "list_mqtt_sessions",
        vhost: true,
        options: CHOSEN,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing MQTT sessions for vhost {vhost} ...",
            shown: &["client_id", "connected", "messages", "bytes", "absent_seconds"],
            columns: &[
                "client_id",
                "vhost",
                "connected",
                "connection",
                "durable",
                "subscriptions",
                "messages",
                "messages_unacknowledged",
                "bytes",
                "messages_dropped",
                "absent_seconds",
                "expires_in_seconds",
            ],
        },
        about: "sessions of MQTT clients, including offline ones",
        details: ABOUT_CHOSEN,
        ..DONE
    },
    Command {
        name: "delete_mqtt_sessions",
        vhost: true,
        options: CHOSEN,
        answer: Answer::Done("Deleted {sessions} MQTT sessions on vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "delete sessions of offline MQTT clients, with their messages",
        details: ABOUT_CHOSEN,
        ..DONE
    },
    Command {
        name: "list_mqtt_disconnects",
        options: &[CLIENT],
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing why MQTT clients were disconnected ...",
            shown: &["client_id", "disconnected_at", "peer_host", "reason"],
            columns: &[
                "client_id",
                "vhost",
                "user",
                "peer_host",
                "peer_port",
                "protocol",
                "connected_at",
                "disconnected_at",
                "reason",
                "unexpected",
                "unexpected_since",
            ],
        },
        about: "why MQTT clients were disconnected within the last hour, latest first",
        details: "--client selects clients with this text in their identifier.",
        ..DONE
    },
    Command {
        name: "trace_mqtt_client",
        positional: &["client_id"],
        options: &[CtlOption { name: "seconds", kind: OptionKind::Number, default: Some("600") }],
        answer: Answer::Done("Logging packets of the MQTT client '{client_id}' for {seconds} seconds"),
        about: "write each packet of an MQTT client to the log for some time",
        details: "The client need not be connected yet. Payloads and passwords are left out.",
        ..DONE
    },
    Command {
        name: "import_mosquitto",
        positional: &["file"],
        flags: &["dry_run"],
        answer: Answer::Text,
        by_ctl: Some(crate::ctl::mosquitto::import),
        about: "import Mosquitto's users and ACL, and print its settings as TOML",
        details: "FILE is mosquitto.conf. With --dry-run nothing is imported, and no broker is needed.",
        ..DONE
    },
];

const ABOUT_CHOSEN: &str = "--client selects those with this text in their identifier, --absent-for those whose client \
                            left this many\n  seconds ago, --min-messages and --min-bytes those that are at least this \
                            large.";

const CLIENT: CtlOption = CtlOption { name: "client", kind: OptionKind::Text, default: None };

/// Options that select sessions.
const CHOSEN: &[CtlOption] = &[
    CLIENT,
    CtlOption { name: "absent_for", kind: OptionKind::Number, default: None },
    CtlOption { name: "min_messages", kind: OptionKind::Number, default: None },
    CtlOption { name: "min_bytes", kind: OptionKind::Number, default: None },
];
