//! Reads and prints the values of settings.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_management::spans::Collector;
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::text::pattern::Pattern;
use posthouse_node::lifecycle::start::UndefinedQueues;
use posthouse_sockets::Address;
use posthouse_tls::peer::AlternativeName;

use super::settings::{LogFormat, LoginName, Profile, Storage, TlsVersion, Verify};
use super::units::{Given, show_duration, show_size};
use crate::output::logging;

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
pub(super) type Words<T> = &'static [(&'static str, T)];

pub(super) const PROFILES: Words<Profile> =
    &[("default", Profile::Default), ("edge", Profile::Edge), ("hardened", Profile::Hardened)];
pub(super) const LOG_FORMATS: Words<LogFormat> = &[("text", LogFormat::Text), ("json", LogFormat::Json)];
pub(super) const FLAG: Words<bool> = &[("true", true), ("false", false)];
pub(super) const OVERFLOW: Words<&str> = &[("drop-head", "drop-head"), ("reject-publish", "reject-publish")];
pub(super) const QUEUE_TYPES: Words<QueueKind> =
    &[("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum)];
pub(super) const ALL_QUEUE_TYPES: Words<QueueKind> =
    &[("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum), ("stream", QueueKind::Stream)];
pub(super) const VERIFY: Words<Verify> = &[("verify_none", Verify::None), ("verify_peer", Verify::Peer)];
pub(super) const VERSIONS: Words<TlsVersion> = &[("tlsv1.2", TlsVersion::V12), ("tlsv1.3", TlsVersion::V13)];
pub(super) const LOGIN_NAMES: Words<LoginName> = &[
    ("distinguished_name", LoginName::Distinguished),
    ("common_name", LoginName::Common),
    ("subject_alternative_name", LoginName::Alternative),
];
pub(super) const CLIENT_ID_NAMES: Words<Option<LoginName>> = &[
    ("none", None),
    ("distinguished_name", Some(LoginName::Distinguished)),
    ("common_name", Some(LoginName::Common)),
    ("subject_alternative_name", Some(LoginName::Alternative)),
];
pub(super) const ALTERNATIVE_NAMES: Words<AlternativeName> = &[
    ("dns", AlternativeName::Dns),
    ("ip", AlternativeName::Ip),
    ("email", AlternativeName::Email),
    ("uri", AlternativeName::Uri),
    ("other_name", AlternativeName::Other),
];

pub(super) fn word<T: Copy>(given: &Given, words: Words<T>) -> Result<T, String> {
    let expected = || words.iter().map(|(word, _)| quoted(word)).collect::<Vec<_>>().join(" or ");
    let text = given.text(&expected())?;
    words.iter().find(|(word, _)| *word == text).map(|(_, value)| *value).ok_or_else(expected)
}

pub(super) fn name_of<T: PartialEq>(value: T, words: Words<T>) -> &'static str {
    words.iter().find(|(_, known)| *known == value).map(|(word, _)| *word).unwrap_or_default()
}

pub(super) fn collector(given: &Given) -> Result<Option<Collector>, String> {
    match given.text("http[s]://HOST:PORT or \"off\"")? {
        "off" => Ok(None),
        address => address.parse().map(Some),
    }
}

/// Parses a prefix of paths into the form `/a/b`, or an empty text.
pub(super) fn path_prefix(given: &Given) -> Result<String, String> {
    const EXPECTED: &str = "a path like \"/broker\", of letters, digits and -._~";
    let parts = given.text(EXPECTED)?.split('/').filter(|part| !part.is_empty());
    let is_plain = |part: &str| {
        !matches!(part, "." | "..")
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    parts.map(|part| is_plain(part).then(|| format!("/{part}")).ok_or_else(|| EXPECTED.to_owned())).collect()
}

/// Parses web origins, in the form that browsers send.
pub(super) fn origins(given: &Given) -> Result<Vec<String>, String> {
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

pub(super) fn versions(given: &Given) -> Result<Vec<TlsVersion>, String> {
    let expected = || "\"tlsv1.3\", alone or with \"tlsv1.2\"".to_owned();
    let parse = |text: &str| VERSIONS.iter().find(|(word, _)| *word == text).map(|(_, version)| *version);
    let versions: Option<Vec<_>> = given.list()?.into_iter().map(parse).collect();
    versions.filter(|versions| versions.contains(&TlsVersion::V13)).ok_or_else(expected)
}

/// Checks a regular expression.
pub(super) fn pattern(text: &str) -> Result<String, String> {
    Pattern::new(text).map(|_| text.to_owned()).map_err(|problem| format!("a regular expression ({problem})"))
}

pub(super) fn paths(given: &Given) -> Result<Vec<PathBuf>, String> {
    Ok(given.list()?.into_iter().map(PathBuf::from).collect())
}

pub(super) fn storage(given: &Given) -> Result<Storage, String> {
    const EXPECTED: &str = "\"log\" or \"memory\"";
    match given.text(EXPECTED)? {
        "log" => Ok(Storage::Log),
        "memory" => Ok(Storage::Memory),
        _ => Err(EXPECTED.to_owned()),
    }
}

pub(super) fn undefined_queues(given: &Given) -> Result<UndefinedQueues, String> {
    const EXPECTED: &str = "\"refuse\" or \"discard\"";
    match given.text(EXPECTED)? {
        "refuse" => Ok(UndefinedQueues::Refuse),
        "discard" => Ok(UndefinedQueues::Discard),
        _ => Err(EXPECTED.to_owned()),
    }
}

pub(super) fn undefined_queues_name(policy: UndefinedQueues) -> &'static str {
    match policy {
        UndefinedQueues::Refuse => "refuse",
        UndefinedQueues::Discard => "discard",
    }
}

pub(super) fn storage_name(storage: Storage) -> &'static str {
    match storage {
        Storage::Log => "log",
        Storage::Memory => "memory",
    }
}

pub(super) fn optional_listeners(given: &Given, port: u16) -> Result<Vec<Address>, String> {
    if given.list()? == ["off"] {
        return Ok(Vec::new());
    }
    addresses(given)?.ok_or_else(|| format!("\"off\", IP:PORT like \"127.0.0.1:{port}\", or unix:/PATH"))
}

pub(super) fn listeners_or_off(listeners: &[Address]) -> String {
    match listeners {
        [] => quoted("off"),
        some => list(some.iter().map(Address::to_string)),
    }
}

/// Parses at least one address; `None` if the value is not a list of addresses.
pub(super) fn addresses(given: &Given) -> Result<Option<Vec<Address>>, String> {
    let parsed: Option<Vec<_>> = given.list()?.into_iter().map(address).collect();
    Ok(parsed.filter(|listeners| !listeners.is_empty()))
}

pub(super) fn address(text: &str) -> Option<Address> {
    match text.strip_prefix("localhost:") {
        Some(port) => Address::parse(&format!("127.0.0.1:{port}")),
        None => Address::parse(text),
    }
}

pub(super) fn vhost(given: &Given) -> Result<Name, String> {
    const EXPECTED: &str = "a name of 1 to 255 bytes";
    Name::new(&filled(given, EXPECTED)?).map_err(|_| EXPECTED.to_owned())
}

pub(super) fn consumer_timeout(given: &Given) -> Result<Option<Duration>, String> {
    none_or(given, |given| given.duration(Duration::from_millis(100)..=Duration::from_secs(u32::MAX.into())))
}

pub(super) fn none_or<T>(given: &Given, read: fn(&Given) -> Result<T, String>) -> Result<Option<T>, String> {
    if given.text("").is_ok_and(|text| text == NONE) {
        return Ok(None);
    }
    read(given).map(Some).map_err(|expected| format!("\"{NONE}\" or {expected}"))
}

pub(super) fn mode(given: &Given) -> Result<u32, String> {
    const EXPECTED: &str = "permissions in octal like \"660\"";
    let mode = u32::from_str_radix(&filled(given, EXPECTED)?, 8).ok();
    mode.filter(|mode| *mode <= 0o777).ok_or_else(|| EXPECTED.to_owned())
}

pub(super) fn node_name(given: &Given) -> Result<Option<String>, String> {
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

pub(super) fn heartbeat(given: &Given) -> Result<Duration, String> {
    whole_seconds(given, Duration::ZERO..=Duration::from_secs(65_535))
}

pub(super) fn whole_seconds(given: &Given, range: RangeInclusive<Duration>) -> Result<Duration, String> {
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
pub(super) const LOG_FILES_MAX: u64 = 63;

pub(super) fn log_file_size(given: &Given) -> Result<u64, String> {
    let bytes = given.size(1 << 20..=2 << 30)?;
    if bytes.is_multiple_of(LOG_ALIGN) {
        Ok(bytes)
    } else {
        Err(format!("a multiple of {}, like \"64MiB\"", show_size(LOG_ALIGN)))
    }
}

pub(super) fn filter(given: &Given) -> Result<String, String> {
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

/// Stands for a setting without a value.
pub(super) const NONE: &str = "none";

/// Reads a text; none for `"none"`.
pub(super) fn optional(given: &Given, expected: &str) -> Result<Option<String>, String> {
    filled(given, &format!("{expected} or \"{NONE}\"")).map(|text| Some(text).filter(|text| text != NONE))
}

pub(super) fn or_none(text: Option<impl ToString>) -> String {
    quoted(&text.map_or(NONE.to_owned(), |text| text.to_string()))
}

pub(super) fn path_or_none(given: &Given) -> Result<Option<PathBuf>, String> {
    optional(given, "a path").map(|path| path.map(Into::into))
}

pub(super) fn show_path_or_none(path: Option<&Path>) -> String {
    or_none(path.map(Path::display))
}
