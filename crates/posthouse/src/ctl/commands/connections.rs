//! Connections and channels.

use serde_json::{Value, json};

use super::{Answer, Command, DONE, DryRun, Rest};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::Request;

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_connections",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing connections ...",
            shown: &["user", "peer_host", "peer_port", "state"],
            columns: CONNECTION_COLUMNS,
        },
        by_ctl: Some(|request, broker| list(request, broker, "auth_mechanism")),
        about: "connections; channels is how many are open",
        ..DONE
    },
    Command {
        name: "list_stomp_connections",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing STOMP connections ...",
            shown: &["name", "user", "protocol"],
            columns: STOMP_COLUMNS,
        },
        by_ctl: Some(|request, broker| list(request, broker, "auth_mechanism")),
        about: "the rows of list_connections that are STOMP clients",
        ..DONE
    },
    Command {
        name: "list_channels",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing channels ...",
            shown: &["pid", "user", "consumer_count", "messages_unacknowledged"],
            columns: CHANNEL_COLUMNS,
        },
        about: "channels of all connections; connection is the pid of list_connections",
        ..DONE
    },
    Command {
        name: "close_connection",
        positional: &["name", "reason"],
        answer: Answer::Done("Closing connection {name}, reason: {reason}..."),
        dry_run: DryRun::ByBroker,
        about: "close the connection of that name or pid",
        ..DONE
    },
    Command {
        name: "close_all_connections",
        positional: &["reason"],
        vhost: true,
        answer: Answer::Done("Closed {connections} connections, reason: {reason}"),
        dry_run: DryRun::ByBroker,
        about: "close the connections of all nodes, or with -p those of a virtual host",
        ..DONE
    },
    Command {
        name: "close_all_user_connections",
        positional: &["user", "reason"],
        answer: Answer::Done("Closed {connections} connections of user {user}, reason: {reason}"),
        dry_run: DryRun::ByBroker,
        about: "close a user's connections on all nodes",
        ..DONE
    },
];

/// Lists connections. The columns from `first_detail` on cost the broker more, so they are fetched only when named.
pub(super) fn list(request: &Request, broker: &Target, first_detail: &str) -> Result<Value, CtlError> {
    let columns = if let Answer::Rows { columns, .. } = request.command.answer { columns } else { &[] };
    let mut details = columns.iter().skip_while(|column| **column != first_detail);
    let has_details = details.any(|detail| request.columns.iter().any(|named| named == detail));
    client::ask(
        broker,
        request.command.name,
        if has_details { json!({"details": true}) } else { json!({}) },
        &[],
    )
}

const CONNECTION_COLUMNS: &[&str] = &[
    "pid",
    "name",
    "user",
    "vhost",
    "state",
    "throttled_by",
    "peer_host",
    "peer_port",
    "host",
    "port",
    "channels",
    "protocol",
    "connected_at",
    "client_properties",
    "node",
    "auth_mechanism",
    "container_id",
    "timeout",
    "frame_max",
    "channel_max",
    "ssl",
    "ssl_protocol",
    "ssl_key_exchange",
    "ssl_cipher",
    "ssl_hash",
    "peer_cert_subject",
    "peer_cert_issuer",
    "peer_cert_serial_number",
    "peer_cert_validity",
    "recv_oct",
    "recv_cnt",
    "send_oct",
    "send_cnt",
    "send_pend",
];

const STOMP_COLUMNS: &[&str] = &[
    "pid",
    "name",
    "user",
    "vhost",
    "state",
    "throttled_by",
    "peer_host",
    "peer_port",
    "host",
    "port",
    "channels",
    "protocol",
    "connected_at",
    "client_properties",
    "node",
    "auth_mechanism",
    "auth_login",
    "conn_name",
    "connection",
    "connection_state",
    "session_id",
    "channel",
    "version",
    "implicit_connect",
    "peer_addr",
    "frame_max",
    "channel_max",
    "ssl",
    "ssl_protocol",
    "ssl_key_exchange",
    "ssl_cipher",
    "ssl_hash",
];

const CHANNEL_COLUMNS: &[&str] = &[
    "pid",
    "connection",
    "name",
    "number",
    "user",
    "vhost",
    "transactional",
    "confirm",
    "consumer_count",
    "messages_unacknowledged",
    "messages_uncommitted",
    "acks_uncommitted",
    "messages_unconfirmed",
    "prefetch_count",
    "global_prefetch_count",
    "node",
];
