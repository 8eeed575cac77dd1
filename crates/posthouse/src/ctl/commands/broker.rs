//! The broker as a whole.

use super::{Answer, Command, CtlOption, DONE, OptionKind, Rest};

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
        ..DONE
    },
    Command {
        name: "ping",
        answer: Answer::Done("Ping succeeded"),
        about: "whether the broker answers",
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
        name: "cluster_status",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Nodes of the cluster:",
            shown: &["name", "running", "state"],
            columns: &["name", "running", "state"],
        },
        about: "the nodes of the cluster, and whether they serve clients",
        details: "STATE is joining until a new node has caught up with the cluster, and member from then on.",
        ..DONE
    },
    Command {
        name: "set_cluster_name",
        positional: &["name"],
        answer: Answer::Done("Setting cluster name to {name} ..."),
        about: "set the name of the cluster or standalone broker",
        details: "The default is the name of the node that is queried.",
        ..DONE
    },
    Command {
        name: "await_online_nodes",
        positional: &["count"],
        answer: Answer::Done("{count} nodes are online"),
        about: "wait until this many nodes of the cluster serve clients",
        details: "The local broker may still be starting. Gives up after two minutes, or --timeout.",
        ..DONE
    },
    Command {
        name: "join_cluster",
        positional: &["node"],
        answer: Answer::Done("This node is in the cluster of {node}"),
        about: "wait until this node has joined the cluster of another node",
        details: "A node joins by being started with an empty data directory and the address of a node of the cluster \
                  in --cluster-peers. This command returns when the node has caught up. Gives up after two \
                  minutes, or --timeout.",
        ..DONE
    },
    Command {
        name: "forget_cluster_node",
        positional: &["node"],
        answer: Answer::Done(
            "{node} is no longer a node of the cluster. Classic queues and streams deleted with it: {queues}",
        ),
        about: "remove a permanently stopped node from the cluster",
        details: "Its classic queues and streams are deleted, with what other nodes hold for them. To keep these \
                  queues, without the messages that only the lost node had, start a node of the same name with an \
                  empty data directory instead.",
        ..DONE
    },
    Command {
        name: "check_if_node_is_quorum_critical",
        answer: Answer::Done("All quorum queues can do without this node"),
        about: "whether quorum queues need this node now; fails if so",
        details: "Run this before stopping the node: quorum queues are unavailable without a majority.",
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
