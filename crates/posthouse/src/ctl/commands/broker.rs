//! The broker as a whole.

use super::{Answer, Command, CtlOption, DONE, OptionKind};

const CERTIFICATE_OPTIONS: &[CtlOption] = &[
    CtlOption { name: "hosts", kind: OptionKind::Text, default: None },
    CtlOption { name: "client", kind: OptionKind::Text, default: Some("guest") },
];

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "status",
        answer: Answer::Status,
        about: "version, listeners, memory, disk and counts",
        details: "In a cluster, the counts from vhosts on cover all nodes; the other lines describe this node.",
        ..DONE
    },
    Command {
        name: "ping",
        answer: Answer::Done("Ping succeeded"),
        about: "whether the broker answers",
        details: "So does a node that still waits for its cluster: status says what for.",
        ..DONE
    },
    Command {
        name: "set_log_level",
        positional: &["level"],
        answer: Answer::Done("Log level is '{level}' until the broker stops"),
        about: "change the log level until the broker stops",
        details: "LEVEL is debug, info, notice, warning, error, critical, none, or directives as in the setting \
                  logging.filter.",
        ..DONE
    },
    Command {
        name: "stop",
        answer: Answer::Done("The broker stopped"),
        about: "stop the broker cleanly and wait until it has stopped",
        ..DONE
    },
    Command {
        name: "make_certificates",
        positional: &["directory"],
        options: CERTIFICATE_OPTIONS,
        answer: Answer::Certificates,
        about: "make certificates to try TLS with; needs no broker",
        details: "Writes an authority's certificate, and a certificate and a key for a server and a client. The \
                  server's is for this machine, or for the names and addresses in --hosts, separated by commas. The \
                  client's is for the user guest, or --client, if tls.cert_login_from is common_name. Nothing is \
                  overwritten.",
        ..DONE
    },
];

/// The lines of `status`, in order.
pub(crate) const STATUS: &[&str] = &[
    "version",
    "pid",
    "uptime_seconds",
    "waiting_for",
    "cluster_name",
    "cluster_id",
    "node",
    "node_connections",
    "node_messages",
    "listeners",
    "data_dir",
    "alarm",
    "message_memory_bytes",
    "memory_budget_bytes",
    "memory_watermark_bytes",
    "disk_free_bytes",
    "log_bytes",
    "segment_bytes",
    "segment_live_bytes",
    "spill_bytes",
    "vhosts",
    "users",
    "connections",
    "channels",
    "queues",
    "consumers",
    "messages_ready",
    "messages_unacknowledged",
    "messages_delayed",
];
