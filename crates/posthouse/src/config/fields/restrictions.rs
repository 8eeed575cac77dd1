//! The settings that restrict logins, the HTTP API, and the numbers of objects.

use std::time::Duration;

use posthouse_auth::mechanism::Protocols;
use posthouse_model::name::Name;
use posthouse_tls::restrictions::cipher_names;

use super::{Field, Secrecy};
use crate::config::identity::words;
use crate::config::new_vhosts::{self, Rules};
use crate::config::units::Given;
use crate::config::values::{
    FLAG, duration, filled, list, none_or, optional, or_none, pattern, quoted, small, word,
};

pub(super) const FIELDS: &[Field] = &[
    field!(
        stomp.default_login,
        "user of clients without a login, \"none\" for auth.anonymous_user",
        |g| optional(g, "a user name"),
        |v| or_none(v.as_ref())
    ),
    field!(
        stomp.default_passcode,
        "the password with which those clients log in as that user",
        Secrecy::LeftOut,
        |g| filled(g, "a password"),
        |v| quoted(v)
    ),
    field!(
        stomp.default_nack_requeue,
        "a NACK without the header requeue requeues",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(stomp.default_topic_exchange, "the exchange of /topic/", |g| exchange(g), |v| quoted(v)),
    field!(
        server.virtual_topic_prefix,
        "begins the queues of virtual topics besides Consumer.*., or \"none\"",
        |g| queue_prefix(g),
        |v| or_none(v.as_ref())
    ),
    field!(http.hsts_policy, "the header Strict-Transport-Security, or \"none\"", |g| header(g), |v| {
        or_none(v.as_ref())
    }),
    field!(
        http.session_timeout,
        "time after which the console asks for a new login, or \"none\"",
        |g| none_or(g, |g| g.duration(Duration::from_secs(1)..=Duration::from_hours(7 * 24))),
        |v| v.map_or_else(|| quoted("none"), duration)
    ),
    field!(http.require_login_for_reference, "the API reference needs a login", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(
        http.lock_operator_policies,
        "refuse to set and clear operator policies",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        http.lock_replicas,
        "refuse to add and remove replicas of quorum queues",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(metrics.require_login, "scrapers must log in", |g| word(g, FLAG), |v| v.to_string()),
    field!(
        tls.ciphers,
        "cipher suites by OpenSSL's names, [] for all",
        |g| subset(g, &cipher_names()),
        |v| list(v.iter())
    ),
    field!(
        tls.depth,
        "intermediate certificates of a client at most, or \"none\"",
        |g| none_or(g, |g| small(g, 0, 255)),
        |v| show_limit(v.map(u32::from))
    ),
    field!(auth.default_tags, "tags of default_user", |g| words(g), |v| list(v.iter())),
    field!(
        auth.default_permissions,
        "that user's patterns to configure, write and read",
        |g| permissions(g),
        |v| list(v.iter())
    ),
    field!(
        auth.password_logins,
        "protocols that accept passwords",
        |g| subset(g, &Protocols::default().0).map(Protocols),
        |v| list(v.0.iter())
    ),
    field!(
        auth.certificate_logins,
        "protocols that accept a certificate as a login",
        |g| subset(g, &Protocols::default().0).map(Protocols),
        |v| list(v.0.iter())
    ),
    field!(auth.password_min_length, "bytes of a new password at least", |g| small(g, 0, 1_000), |v| v
        .to_string()),
    field!(
        auth.password_pattern,
        "regular expression for new passwords, or \"none\"",
        |g| none_or(g, |g| pattern(&filled(g, "a regular expression")?)),
        |v| or_none(v.as_ref())
    ),
    field!(limits.vhosts, "virtual hosts, or \"none\"", |g| limit(g), |v| show_limit(*v)),
    field!(limits.queues, "queues of all virtual hosts", |g| limit(g), |v| show_limit(*v)),
    field!(
        limits.disabled_queue_types,
        "types that clients cannot declare",
        |g| subset(g, &["classic", "quorum", "stream"]),
        |v| list(v.iter())
    ),
    field!(limits.exchanges, "exchanges of all virtual hosts", |g| limit(g), |v| show_limit(*v)),
    field!(limits.channels, "channels and sessions of this node", |g| limit(g), |v| show_limit(*v)),
    field!(limits.mqtt_connections, "on this node", |g| limit(g), |v| show_limit(*v)),
    field!(limits.openwire_connections, "on this node", |g| limit(g), |v| show_limit(*v)),
    field!(limits.stomp_connections, "on this node", |g| limit(g), |v| show_limit(*v)),
    field!(limits.stream_connections, "on this node", |g| limit(g), |v| show_limit(*v)),
    field!(
        limits.strict,
        "limit definitions by the watermark, and forget idle publishers",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        new_vhosts.limits,
        "JSON list of the limits of new virtual hosts",
        |g| Rules::read(g, new_vhosts::limits),
        |v| v.show()
    ),
    field!(
        new_vhosts.operator_policies,
        "JSON list of the operator policies of new virtual hosts",
        |g| Rules::read(g, new_vhosts::operator_policy),
        |v| v.show()
    ),
    field!(
        new_vhosts.users,
        "JSON list of the users of new virtual hosts",
        Secrecy::LeftOut,
        |g| Rules::read(g, new_vhosts::user),
        |v| v.show()
    ),
];

fn exchange(given: &Given) -> Result<String, String> {
    const EXPECTED: &str = "a name of at most 255 bytes";
    Some(filled(given, EXPECTED)?)
        .filter(|name| name.len() <= Name::MAX_BYTES)
        .ok_or_else(|| EXPECTED.to_owned())
}

fn limit(given: &Given) -> Result<Option<u32>, String> {
    none_or(given, |given| small(given, 0, u32::MAX.into()))
}

fn show_limit(limit: Option<u32>) -> String {
    limit.map_or_else(|| quoted("none"), |limit| limit.to_string())
}

fn subset(given: &Given, known: &[&'static str]) -> Result<Vec<&'static str>, String> {
    let find = |name: &str| known.iter().copied().find(|known| *known == name);
    let found: Option<Vec<_>> = given.list()?.into_iter().map(find).collect();
    found.ok_or_else(|| format!("some of {}", list(known.iter())))
}

fn permissions(given: &Given) -> Result<[String; 3], String> {
    let patterns = given.list()?.into_iter().map(pattern).collect::<Result<Vec<_>, _>>()?;
    patterns.try_into().map_err(|_| "three patterns: configure, write and read".to_owned())
}

fn header(given: &Given) -> Result<Option<String>, String> {
    const EXPECTED: &str = "a header's value in printable ASCII";
    match optional(given, EXPECTED)? {
        Some(text) if !text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => Err(EXPECTED.to_owned()),
        value => Ok(value),
    }
}

fn queue_prefix(given: &Given) -> Result<Option<String>, String> {
    const EXPECTED: &str = "words that each end with a dot, such as Consumer.*.*.";
    let is_valid =
        |text: &str| text.strip_suffix('.').is_some_and(|words| !words.split('.').any(str::is_empty));
    match optional(given, EXPECTED)? {
        Some(text) if !is_valid(&text) => Err(EXPECTED.to_owned()),
        prefix => Ok(prefix),
    }
}
