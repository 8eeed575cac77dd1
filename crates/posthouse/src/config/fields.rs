//! The table of settings: name, description, reader and printer of each.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use posthouse_management::spans::Collector;
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::lifecycle::start::UndefinedQueues;
use posthouse_sockets::Address;
use posthouse_tls::peer::AlternativeName;

use super::settings::{LogFormat, LoginName, Profile, Settings, Storage, TlsVersion, Verify};
use super::units::{Given, Share, show_duration, show_size};
use super::{cluster, oauth2};
use crate::output::logging;

/// One setting.
pub(super) struct Field {
    /// Table of the configuration file.
    pub(super) section: &'static str,
    /// Key in that table.
    pub(super) key: &'static str,
    /// One sentence for `posthouse config`.
    pub(super) doc: &'static str,
    /// Whether its value must not be printed.
    pub(super) secret: bool,
    /// Sets the value, or returns what was expected.
    pub(super) set: fn(&mut Settings, &Given) -> Result<(), String>,
    /// The value as TOML.
    pub(super) show: fn(&Settings) -> String,
}

impl Field {
    /// Returns the name as `section.key`.
    pub(super) fn name(&self) -> String {
        format!("{}.{}", self.section, self.key)
    }
}

/// Makes a [`Field`] that sets and prints the same setting.
macro_rules! field {
    ($section:ident . $key:ident, $doc:literal, |$given:ident| $parse:expr, |$value:ident| $show:expr) => {
        field!($section.$key, $doc, false, |$given| $parse, |$value| $show)
    };
    (
        $section:ident . $key:ident, $doc:literal, $secret:literal,
        |$given:ident| $parse:expr, |$value:ident| $show:expr
    ) => {
        Field {
            section: stringify!($section),
            key: stringify!($key),
            doc: $doc,
            secret: $secret,
            set: |settings, $given| {
                settings.$section.$key = $parse?;
                Ok(())
            },
            show: |settings| {
                let $value = &settings.$section.$key;
                $show
            },
        }
    };
}

/// All settings, in the order they are printed; fields of one section stand together.
pub(super) const FIELDS: &[Field] = &[
    field!(
        server.profile,
        "\"default\", \"edge\" for small devices, or \"hardened\" for untrusted networks",
        |g| word(g, PROFILES),
        |v| quoted(name_of(*v, PROFILES))
    ),
    field!(
        server.data_dir,
        "everything that survives a restart",
        |g| filled(g, "a directory").map(Into::into),
        |v| quoted(&v.to_string_lossy())
    ),
    field!(server.storage, "\"log\" or \"memory\"", |g| storage(g), |v| quoted(storage_name(*v))),
    field!(
        server.control_socket,
        "Unix socket of posthouse ctl, \"default\" for the one in data_dir",
        |g| filled(g, "a path or \"default\"").map(|path| (path != "default").then(|| path.into())),
        |v| quoted(&v.as_deref().map_or("default".into(), |path| path.to_string_lossy()))
    ),
    field!(
        server.node_name,
        "name of this node in the HTTP API and in events, \"default\" for rabbit@HOST",
        |g| node_name(g),
        |v| quoted(v.as_deref().unwrap_or("default"))
    ),
    field!(
        server.undefined_queues,
        "\"refuse\" to start or \"discard\" messages of queues that meta.redb does not define",
        |g| undefined_queues(g),
        |v| quoted(undefined_queues_name(*v))
    ),
    field!(
        server.event_exchange,
        "virtual host with the exchange amq.rabbitmq.event, \"none\" for no events",
        |g| filled(g, "a virtual host or \"none\"").map(|name| Some(name).filter(|name| name != "none")),
        |v| quoted(v.as_deref().unwrap_or("none"))
    ),
    field!(server.socket_mode, "permissions of listeners' Unix sockets, in octal", |g| mode(g), |v| quoted(
        &format!("{v:o}")
    )),
    field!(
        server.load_definitions,
        "file of definitions that every start imports, \"none\" for none",
        |g| filled(g, "a path or \"none\"").map(|path| (path != "none").then(|| path.into())),
        |v| quoted(&v.as_deref().map_or("none".into(), |path| path.to_string_lossy()))
    ),
    field!(server.default_vhost, "the virtual host of a new broker", |g| vhost(g), |v| quoted(v)),
    field!(
        server.default_queue_type,
        "\"classic\", \"quorum\" or \"stream\", where neither a client nor its virtual host names a type",
        |g| word(g, ALL_QUEUE_TYPES),
        |v| quoted(v.name())
    ),
    field!(
        server.listen_everywhere,
        "AMQP, MQTT, HTTP and metrics listen on all IPv4 addresses unless their listeners are set",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        server.rabbitmq_variables,
        "RABBITMQ_DEFAULT_USER and its like are settings too",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        cluster.listen,
        "address for other nodes of the cluster, \"off\" for a standalone broker",
        |g| cluster::listen(g),
        |v| quoted(&v.map_or("off".into(), |address| address.to_string()))
    ),
    field!(
        cluster.advertise,
        "HOST:PORT at which other nodes reach this one behind NAT or a proxy, \"none\" for its source address",
        |g| cluster::advertise(g),
        |v| quoted(v.as_deref().unwrap_or("none"))
    ),
    field!(cluster.peers, "HOST:PORT of the nodes, this one may be among them", |g| cluster::peers(g), |v| {
        list(v.iter())
    }),
    field!(
        cluster.secret_file,
        "file with the secret shared by all nodes, \"none\" for none",
        |g| filled(g, "a path or \"none\"").map(|path| (path != "none").then(|| path.into())),
        |v| quoted(&v.as_deref().map_or("none".into(), |path| path.to_string_lossy()))
    ),
    field!(
        cluster.expect,
        "size of a new cluster, 0 for the number of cluster.peers",
        |g| small(g, 0, 100),
        |v| v.to_string()
    ),
    field!(cluster.buffer_limit, "buffer for each offline queue", |g| g.size(0..=1 << 40), |v| size(*v)),
    field!(cluster.log_keep, "log retained for offline nodes", |g| g.size(1 << 20..=1 << 40), |v| size(*v)),
    field!(
        cluster.replicas,
        "of each quorum queue and stream, \"all\" for one on every node",
        |g| cluster::replicas(g),
        |v| v.map_or_else(|| quoted("all"), |count| count.to_string())
    ),
    field!(cluster.zone, "this node's zone or rack, \"none\" for none", |g| cluster::zone(g), |v| quoted(
        v.as_deref().unwrap_or("none")
    )),
    field!(amqp.listeners, "addresses for AMQP, \"off\" for none", |g| optional_listeners(g, 5672), |v| {
        listeners_or_off(v)
    }),
    field!(
        amqp.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 5671),
        |v| listeners_or_off(v)
    ),
    field!(amqp.frame_max, "bytes, largest frame offered", |g| small(g, 4_096, 16 << 20), |v| v.to_string()),
    field!(amqp.channel_max, "channels of a connection", |g| small(g, 1, 65_535), |v| v.to_string()),
    field!(amqp.heartbeat, "offered interval, whole seconds, 0s for none", |g| heartbeat(g), |v| duration(
        *v
    )),
    field!(
        amqp.handshake_timeout,
        "from accept to an open connection",
        |g| g.duration(Duration::from_millis(100)..=Duration::from_secs(600)),
        |v| duration(*v)
    ),
    field!(
        amqp.consumer_timeout,
        "time to acknowledge a delivery unless its queue or consumer has its own, \"none\" for no limit",
        |g| consumer_timeout(g),
        |v| v.map_or_else(|| quoted("none"), duration)
    ),
    field!(amqp.max_message_size, "largest message body", |g| g.size(1..=512 << 20), |v| size(*v)),
    field!(amqp.max_connections, "on all listeners together", |g| small(g, 1, 10_000_000), |v| v.to_string()),
    field!(amqp.max_consumers_per_channel, "then 530", |g| small(g, 1, 10_000_000), |v| v.to_string()),
    field!(amqp.product, "name in the server properties", |g| filled(g, "a name"), |v| quoted(v)),
    field!(amqp.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(mqtt.listeners, "addresses for MQTT, \"off\" for none", |g| optional_listeners(g, 1883), |v| {
        listeners_or_off(v)
    }),
    field!(
        mqtt.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 8883),
        |v| listeners_or_off(v)
    ),
    field!(
        mqtt.web_listeners,
        "for MQTT by WebSocket, \"off\" for none",
        |g| optional_listeners(g, 15_675),
        |v| listeners_or_off(v)
    ),
    field!(mqtt.vhost, "virtual host of clients whose user name names none", |g| filled(g, "a name"), |v| {
        quoted(v)
    }),
    field!(mqtt.exchange, "topic exchange that clients publish to", |g| filled(g, "a name"), |v| quoted(v)),
    field!(
        mqtt.ssl_cert_client_id_from,
        "the name in a client's certificate that its client identifier must be, \"none\" for any",
        |g| word(g, CLIENT_ID_NAMES),
        |v| quoted(name_of(*v, CLIENT_ID_NAMES))
    ),
    field!(
        mqtt.max_session_expiry,
        "maximum lifetime of an offline client's session, whole seconds",
        |g| whole_seconds(g, Duration::from_secs(1)..=Duration::from_secs(u32::MAX.into())),
        |v| duration(*v)
    ),
    field!(mqtt.max_session_messages, "queued per session", |g| small(g, 1, 1 << 40), |v| v.to_string()),
    field!(mqtt.max_session_bytes, "message bytes queued per session", |g| g.size(1_000..=1 << 50), |v| {
        size(*v)
    }),
    field!(
        mqtt.session_overflow,
        "overflow behaviour of a full session: \"drop-head\", or \"reject-publish\"",
        |g| word(g, OVERFLOW),
        |v| quoted(v)
    ),
    field!(
        mqtt.allow_anonymous,
        "clients without a user name or a certificate log in as auth.anonymous_user",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        mqtt.ignore_colons_in_username,
        "a user name with a colon is not read as VHOST:USER",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        mqtt.disconnect_on_unauthorized,
        "disconnect clients that publish or subscribe without permission",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(mqtt.prefetch, "deliveries that a client has not acknowledged", |g| small(g, 1, 65_535), |v| {
        v.to_string()
    }),
    field!(mqtt.receive_maximum, "unacknowledged publishes of a client", |g| small(g, 1, 65_535), |v| {
        v.to_string()
    }),
    field!(mqtt.topic_alias_maximum, "topic aliases each way", |g| small(g, 0, 65_535), |v| v.to_string()),
    field!(
        mqtt.durable_queue_type,
        "\"classic\" or \"quorum\" queues for persistent sessions",
        |g| word(g, QUEUE_TYPES),
        |v| quoted(v.name())
    ),
    field!(
        mqtt.max_retained_messages,
        "topics with a retained message in a virtual host",
        |g| small(g, 0, 1 << 30),
        |v| v.to_string()
    ),
    field!(mqtt.max_retained_bytes, "of retained messages in a virtual host", |g| g.size(0..=1 << 50), |v| {
        size(*v)
    }),
    field!(mqtt.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(mqtt.web_proxy_protocol, "the same for mqtt.web_listeners", |g| word(g, FLAG), |v| v.to_string()),
    field!(
        http.listeners,
        "addresses of the HTTP API, \"off\" for none",
        |g| optional_listeners(g, 15_672),
        |v| listeners_or_off(v)
    ),
    field!(
        http.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 15_671),
        |v| listeners_or_off(v)
    ),
    field!(http.max_connections, "on its listeners together", |g| small(g, 1, 1_000_000), |v| v.to_string()),
    field!(http.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(
        http.allowed_origins,
        "web pages that may connect by WebSocket, \"*\" for all",
        |g| origins(g),
        |v| list(v.iter().cloned())
    ),
    field!(http.cors_allow_origins, "web pages that may call the API, \"*\" for all", |g| origins(g), |v| {
        list(v.iter().cloned())
    }),
    field!(
        http.path_prefix,
        "what the paths of the API and the console begin with",
        |g| path_prefix(g),
        |v| quoted(v)
    ),
    field!(
        metrics.listeners,
        "addresses for metrics without a login, \"off\" for none",
        |g| optional_listeners(g, 15_692),
        |v| listeners_or_off(v)
    ),
    field!(
        metrics.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 15_691),
        |v| listeners_or_off(v)
    ),
    field!(
        metrics.proxy_protocol,
        "connections begin with a PROXY protocol header",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        tls.certfile,
        "certificates of the server in PEM form, the first one for unknown names",
        |g| paths(g),
        |v| list(v.iter().map(|path| path.to_string_lossy()))
    ),
    field!(tls.keyfile, "their private keys, in the same order", |g| paths(g), |v| list(
        v.iter().map(|path| path.to_string_lossy())
    )),
    field!(
        tls.cacertfile,
        "authorities that sign clients' certificates, \"none\" for none",
        |g| filled(g, "a path or \"none\"").map(|path| (path != "none").then(|| path.into())),
        |v| quoted(&v.as_deref().map_or("none".into(), |path| path.to_string_lossy()))
    ),
    field!(
        tls.crlfile,
        "their lists of revoked certificates, \"none\" for none",
        |g| filled(g, "a path or \"none\"").map(|path| (path != "none").then(|| path.into())),
        |v| quoted(&v.as_deref().map_or("none".into(), |path| path.to_string_lossy()))
    ),
    field!(
        tls.verify,
        "\"verify_peer\" asks clients for certificates, \"verify_none\" does not",
        |g| word(g, VERIFY),
        |v| quoted(name_of(*v, VERIFY))
    ),
    field!(tls.fail_if_no_peer_cert, "require client certificates", |g| word(g, FLAG), |v| v.to_string()),
    field!(tls.versions, "\"tlsv1.2\", \"tlsv1.3\"", |g| versions(g), |v| list(
        v.iter().map(|version| name_of(*version, VERSIONS))
    )),
    field!(
        tls.cert_login_from,
        "the name in a client's certificate that EXTERNAL logs in",
        |g| word(g, LOGIN_NAMES),
        |v| quoted(name_of(*v, LOGIN_NAMES))
    ),
    field!(
        tls.cert_login_san_type,
        "its kind, if it is a subject_alternative_name",
        |g| word(g, ALTERNATIVE_NAMES),
        |v| quoted(name_of(*v, ALTERNATIVE_NAMES))
    ),
    field!(tls.cert_login_san_index, "its place, from 0", |g| small(g, 0, 1_000), |v| v.to_string()),
    field!(memory.budget, "message bytes kept in RAM", |g| Share::parse(g), |v| quoted(&v.to_string())),
    field!(memory.watermark, "memory use that blocks publishers", |g| Share::parse(g), |v| quoted(
        &v.to_string()
    )),
    field!(disk.free_limit, "free disk space that blocks publishers", |g| g.size(0..=1 << 50), |v| size(*v)),
    field!(log.file_size, "one log file", |g| log_file_size(g), |v| size(*v)),
    field!(log.files, "log files kept and reused", |g| small(g, 4, LOG_FILES_MAX), |v| v.to_string()),
    field!(
        auth.loopback_users,
        "users who may connect from this machine only",
        |g| g.list().map(|users| users.into_iter().map(str::to_owned).collect()),
        |v| list(v.iter())
    ),
    field!(
        auth.anonymous_user,
        "user that ANONYMOUS logs in as, \"none\" to refuse it",
        |g| filled(g, "a user name or \"none\"").map(|name| Some(name).filter(|name| name != "none")),
        |v| quoted(v.as_deref().unwrap_or("none"))
    ),
    field!(
        auth.anonymous_pass,
        "the password that this user must have for that, \"any\" for no check",
        true,
        |g| filled(g, "a password or \"any\"")
            .map(|password| Some(password).filter(|password| password != "any")),
        |v| quoted(v.as_deref().map_or("any", |password| if password == "guest" {
            password
        } else {
            "not shown"
        }))
    ),
    field!(auth.default_user, "created in an empty user database", |g| filled(g, "a user name"), |v| quoted(
        v
    )),
    field!(
        auth.default_pass,
        "its password, generated at the first start if it is empty",
        true,
        |g| match g.text("a password") {
            Ok("") => Ok(String::new()),
            _ => filled(g, "a password"),
        },
        |v| quoted(v)
    ),
    field!(
        auth.scram,
        "MQTT clients may log in by SCRAM-SHA-256, with passwords that are set from then on",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        auth_oauth2.resource_server_id,
        "audience of the tokens that clients may log in with, \"none\" for no tokens",
        |g| oauth2::text_or(g, "none"),
        |v| quoted(v.as_deref().unwrap_or("none"))
    ),
    field!(
        auth_oauth2.signing_keys,
        "PEM or JWKS files with the public keys of tokens, each as FILE or KID=FILE",
        |g| oauth2::texts(g),
        |v| list(v.iter())
    ),
    field!(auth_oauth2.issuer, "issuer of tokens, or \"any\"", |g| oauth2::text_or(g, "any"), |v| quoted(
        v.as_deref().unwrap_or("any")
    )),
    field!(
        auth_oauth2.scope_prefix,
        "prefix of scopes, \"default\" for resource_server_id and a dot",
        |g| g.text("a prefix").map(|prefix| (prefix != "default").then(|| prefix.to_owned())),
        |v| quoted(v.as_deref().unwrap_or("default"))
    ),
    field!(
        auth_oauth2.additional_scopes_key,
        "claim with more scopes, or \"none\"",
        |g| oauth2::text_or(g, "none"),
        |v| quoted(v.as_deref().unwrap_or("none"))
    ),
    field!(
        auth_oauth2.preferred_username_claims,
        "claims that name the user, tried before sub and client_id",
        |g| oauth2::texts(g),
        |v| list(v.iter())
    ),
    field!(logging.filter, "log filter", |g| filter(g), |v| quoted(v)),
    field!(logging.format, "\"text\" or \"json\"", |g| word(g, LOG_FORMATS), |v| quoted(name_of(
        *v,
        LOG_FORMATS
    ))),
    field!(
        telemetry.collector,
        "http://HOST:PORT of the OpenTelemetry collector that gets spans of messages, \"off\" for none",
        |g| collector(g),
        |v| quoted(&v.as_ref().map_or("off".to_owned(), ToString::to_string))
    ),
];

/// Reads a non-empty string. Strips a trailing line break, because environment variables are often filled from secret
/// files that end in one.
pub(super) fn filled(given: &Given, expected: &str) -> Result<String, String> {
    if matches!(given, Given::Unquoted(_)) {
        return Err(format!("{expected} (put it in quotes)"));
    }
    match given.text(expected)?.trim_end_matches(['\r', '\n']) {
        "" => Err(expected.to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// Keywords and their values.
type Words<T> = &'static [(&'static str, T)];

const PROFILES: Words<Profile> =
    &[("default", Profile::Default), ("edge", Profile::Edge), ("hardened", Profile::Hardened)];
const LOG_FORMATS: Words<LogFormat> = &[("text", LogFormat::Text), ("json", LogFormat::Json)];
const FLAG: Words<bool> = &[("true", true), ("false", false)];
pub(super) const OVERFLOW: Words<&str> = &[("drop-head", "drop-head"), ("reject-publish", "reject-publish")];
const QUEUE_TYPES: Words<QueueKind> = &[("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum)];
const ALL_QUEUE_TYPES: Words<QueueKind> =
    &[("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum), ("stream", QueueKind::Stream)];
const VERIFY: Words<Verify> = &[("verify_none", Verify::None), ("verify_peer", Verify::Peer)];
const VERSIONS: Words<TlsVersion> = &[("tlsv1.2", TlsVersion::V12), ("tlsv1.3", TlsVersion::V13)];
const LOGIN_NAMES: Words<LoginName> = &[
    ("distinguished_name", LoginName::Distinguished),
    ("common_name", LoginName::Common),
    ("subject_alternative_name", LoginName::Alternative),
];
const CLIENT_ID_NAMES: Words<Option<LoginName>> = &[
    ("none", None),
    ("distinguished_name", Some(LoginName::Distinguished)),
    ("common_name", Some(LoginName::Common)),
    ("subject_alternative_name", Some(LoginName::Alternative)),
];
const ALTERNATIVE_NAMES: Words<AlternativeName> = &[
    ("dns", AlternativeName::Dns),
    ("ip", AlternativeName::Ip),
    ("email", AlternativeName::Email),
    ("uri", AlternativeName::Uri),
];

pub(super) fn word<T: Copy>(given: &Given, words: Words<T>) -> Result<T, String> {
    let expected = || words.iter().map(|(word, _)| quoted(word)).collect::<Vec<_>>().join(" or ");
    let text = given.text(&expected())?;
    words.iter().find(|(word, _)| *word == text).map(|(_, value)| *value).ok_or_else(expected)
}

fn name_of<T: PartialEq>(value: T, words: Words<T>) -> &'static str {
    words.iter().find(|(_, known)| *known == value).map(|(word, _)| *word).unwrap_or_default()
}

fn collector(given: &Given) -> Result<Option<Collector>, String> {
    match given.text("http://HOST:PORT or \"off\"")? {
        "off" => Ok(None),
        address => address.parse().map(Some),
    }
}

/// Parses a prefix of paths into the form `/a/b`, or an empty text.
fn path_prefix(given: &Given) -> Result<String, String> {
    const EXPECTED: &str = "a path like \"/broker\", of letters, digits and -._~";
    let parts = given.text(EXPECTED)?.split('/').filter(|part| !part.is_empty());
    let is_plain = |part: &str| {
        !matches!(part, "." | "..")
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    parts.map(|part| is_plain(part).then(|| format!("/{part}")).ok_or_else(|| EXPECTED.to_owned())).collect()
}

/// Parses web origins, in the form that browsers send.
fn origins(given: &Given) -> Result<Vec<String>, String> {
    let is_origin = |text: &str| match text.split_once("://") {
        Some((_, host)) => !host.is_empty() && !host.contains('/'),
        None => matches!(text, "*" | "null"),
    };
    let origins: Vec<_> = given.list()?.into_iter().map(str::to_owned).collect();
    match origins.iter().all(|origin| is_origin(origin)) {
        true => Ok(origins),
        false => Err("origins like \"https://app.example\", or \"*\"".to_owned()),
    }
}

fn versions(given: &Given) -> Result<Vec<TlsVersion>, String> {
    let expected = || "\"tlsv1.3\", alone or with \"tlsv1.2\"".to_owned();
    let parse = |text: &str| VERSIONS.iter().find(|(word, _)| *word == text).map(|(_, version)| *version);
    let versions: Option<Vec<_>> = given.list()?.into_iter().map(parse).collect();
    versions.filter(|versions| versions.contains(&TlsVersion::V13)).ok_or_else(expected)
}

fn paths(given: &Given) -> Result<Vec<PathBuf>, String> {
    Ok(given.list()?.into_iter().map(PathBuf::from).collect())
}

fn storage(given: &Given) -> Result<Storage, String> {
    const EXPECTED: &str = "\"log\" or \"memory\"";
    match given.text(EXPECTED)? {
        "log" => Ok(Storage::Log),
        "memory" => Ok(Storage::Memory),
        _ => Err(EXPECTED.to_owned()),
    }
}

fn undefined_queues(given: &Given) -> Result<UndefinedQueues, String> {
    const EXPECTED: &str = "\"refuse\" or \"discard\"";
    match given.text(EXPECTED)? {
        "refuse" => Ok(UndefinedQueues::Refuse),
        "discard" => Ok(UndefinedQueues::Discard),
        _ => Err(EXPECTED.to_owned()),
    }
}

fn undefined_queues_name(policy: UndefinedQueues) -> &'static str {
    match policy {
        UndefinedQueues::Refuse => "refuse",
        UndefinedQueues::Discard => "discard",
    }
}

fn storage_name(storage: Storage) -> &'static str {
    match storage {
        Storage::Log => "log",
        Storage::Memory => "memory",
    }
}

fn optional_listeners(given: &Given, port: u16) -> Result<Vec<Address>, String> {
    if given.list()? == ["off"] {
        return Ok(Vec::new());
    }
    addresses(given)?.ok_or_else(|| format!("\"off\", IP:PORT like \"127.0.0.1:{port}\", or unix:/PATH"))
}

fn listeners_or_off(listeners: &[Address]) -> String {
    match listeners {
        [] => quoted("off"),
        some => list(some.iter().map(Address::to_string)),
    }
}

/// Parses at least one address; `None` if the value is not a list of addresses.
fn addresses(given: &Given) -> Result<Option<Vec<Address>>, String> {
    let parsed: Option<Vec<_>> = given.list()?.into_iter().map(address).collect();
    Ok(parsed.filter(|listeners| !listeners.is_empty()))
}

fn address(text: &str) -> Option<Address> {
    match text.strip_prefix("localhost:") {
        Some(port) => Address::parse(&format!("127.0.0.1:{port}")),
        None => Address::parse(text),
    }
}

fn vhost(given: &Given) -> Result<Name, String> {
    const EXPECTED: &str = "a name of 1 to 255 bytes";
    Name::new(&filled(given, EXPECTED)?).map_err(|_| EXPECTED.to_owned())
}

fn consumer_timeout(given: &Given) -> Result<Option<Duration>, String> {
    if given.text("a duration or \"none\"")? == "none" {
        return Ok(None);
    }
    let range = Duration::from_millis(100)..=Duration::from_secs(u32::MAX.into());
    given.duration(range).map(Some).map_err(|expected| format!("\"none\" or {expected}"))
}

fn mode(given: &Given) -> Result<u32, String> {
    const EXPECTED: &str = "permissions in octal like \"660\"";
    let mode = u32::from_str_radix(&filled(given, EXPECTED)?, 8).ok();
    mode.filter(|mode| *mode <= 0o777).ok_or_else(|| EXPECTED.to_owned())
}

fn node_name(given: &Given) -> Result<Option<String>, String> {
    const EXPECTED: &str = "a name like \"rabbit@host\" or \"default\"";
    let name = filled(given, EXPECTED)?;
    let is_node = name.split_once('@').is_some_and(|(node, host)| !node.is_empty() && !host.is_empty());
    match name.as_str() {
        "default" => Ok(None),
        _ if is_node && !name.contains(['/', ' ']) && name.len() <= 255 => Ok(Some(name)),
        _ => Err(EXPECTED.to_owned()),
    }
}

pub(super) fn small<T: TryFrom<u64>>(given: &Given, low: u64, high: u64) -> Result<T, String> {
    T::try_from(given.integer(low..=high)?).map_err(|_| format!("a whole number from {low} to {high}"))
}

fn heartbeat(given: &Given) -> Result<Duration, String> {
    whole_seconds(given, Duration::ZERO..=Duration::from_secs(65_535))
}

fn whole_seconds(given: &Given, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    let duration = match given {
        Given::One(seconds) if seconds.parse::<u64>().is_ok() => {
            Given::One(format!("{seconds}s")).duration(range)?
        }
        _ => given.duration(range)?,
    };
    if duration.subsec_millis() == 0 { Ok(duration) } else { Err("whole seconds, like \"60s\"".to_owned()) }
}

/// Writes to the log are aligned to this, so the size of its files must be too.
const LOG_ALIGN: u64 = 4_096;

/// With one file more, the log would throttle publishers.
const LOG_FILES_MAX: u64 = 63;

fn log_file_size(given: &Given) -> Result<u64, String> {
    let bytes = given.size(1 << 20..=2 << 30)?;
    if bytes.is_multiple_of(LOG_ALIGN) {
        Ok(bytes)
    } else {
        Err(format!("a multiple of {}, like \"64MiB\"", show_size(LOG_ALIGN)))
    }
}

fn filter(given: &Given) -> Result<String, String> {
    const EXPECTED: &str = "log directives like \"info\" or \"warn,posthouse_node=debug\"";
    let text = filled(given, EXPECTED)?;
    if logging::parse(&text).is_some() { Ok(text) } else { Err(EXPECTED.to_owned()) }
}

pub(super) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

pub(super) fn size(bytes: u64) -> String {
    quoted(&show_size(bytes))
}

pub(super) fn duration(duration: Duration) -> String {
    quoted(&show_duration(duration))
}

pub(super) fn list(items: impl Iterator<Item = impl AsRef<str>>) -> String {
    let items: Vec<String> = items.map(|item| quoted(item.as_ref())).collect();
    format!("[{}]", items.join(", "))
}
