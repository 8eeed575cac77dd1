//! The backends that verify logins. As in RabbitMQ, the keys of one that `auth_backends` lacks have no effect.

use super::Translation;
use super::keys::{Meaning, meaning_of};
use crate::config::error::ConfigError;
use crate::config::identity::ARROW;
use crate::config::units::Given;

/// Each backend, and the prefixes of its keys.
const KEYS: [(&str, &[&str]); 3] = [
    ("oauth2", &["auth_oauth2.", "management.oauth_"]),
    ("ldap", &["auth_ldap."]),
    ("http", &["auth_http."]),
];

/// Keys whose values are durations in milliseconds.
const DURATIONS: [&str; 3] = ["auth_ldap.timeout", "auth_http.request_timeout", "auth_cache.cache_ttl"];

pub(super) fn translate(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    let (entries, backends) = (to.entries, backends(to)?);
    for (backend, prefixes) in KEYS {
        let own = entries.all().filter(|entry| prefixes.iter().any(|prefix| entry.key.starts_with(prefix)));
        if !backends.contains(&backend) {
            own.for_each(|entry| to.warn(entry, &format!("auth_backends lacks {backend}")));
            continue;
        }
        match backend {
            "oauth2" => tokens(to),
            "ldap" => to.set_all("auth_ldap.servers", "auth_ldap.servers"),
            _ => to.set("auth_http.http_method", "get", None),
        }
        own.for_each(|entry| copy(to, &entry.key));
    }
    copy(to, "auth_cache.cache_ttl");
    Ok(())
}

/// Sets the order of the backends, and returns it.
fn backends(to: &mut Translation<'_>) -> Result<Vec<&'static str>, ConfigError> {
    let (entries, mut backends) = (to.entries.below("auth_backends"), Vec::new());
    for entry in &entries {
        let cached = to.entries.get("auth_cache.cached_backend").filter(|_| entry.value.ends_with("cache"));
        let backend = match cached.unwrap_or(entry).value.trim_start_matches("rabbit_auth_backend_") {
            _ if entry.key.matches('.').count() > 1 => {
                return Err(entry.refusal("the backend that accepts a login also gives its permissions"));
            }
            "internal" => "internal",
            "oauth2" | "oauth" => "oauth2",
            "ldap" => "ldap",
            "http" => "http",
            _ => return Err(entry.refusal("only the backends internal, oauth2, ldap and http exist")),
        };
        if !backends.contains(&backend) {
            backends.push(backend);
        }
    }
    if let Some(first) = entries.first() {
        to.set_list("auth.backends", backends.iter().map(|name| (*name).to_owned()).collect(), Some(first));
    }
    Ok(backends)
}

/// Gives the value of a key to its setting, unless it is one of several for that.
fn copy(to: &mut Translation<'_>, key: &str) {
    const LISTS: [&str; 6] =
        ["servers", "signing_keys", "scope_aliases", "_claims", "_params", "oauth_enabled"];
    let (Some(entry), Some(Meaning::Joins(setting))) = (to.entries.get(key), meaning_of(key)) else { return };
    let is_off = setting.starts_with("http.") && !to.entries.is("management.oauth_enabled", "true");
    if is_off || LISTS.iter().any(|list| key.contains(list)) {
        return;
    }
    match &*entry.value {
        "infinity" if DURATIONS.contains(&key) => {}
        ms if DURATIONS.contains(&key) => to.set(setting, format!("{ms}ms"), Some(entry)),
        text if entry.is_cut => to.set_given(setting, Given::Unquoted(text.to_owned()), Some(entry)),
        text => to.set(setting, text, Some(entry)),
    }
}

fn tokens(to: &mut Translation<'_>) {
    to.set_all("auth_oauth2.preferred_username_claims", "auth_oauth2.preferred_username_claims");
    let entries = to.entries;
    for (setting, prefix) in [
        ("auth_oauth2.signing_keys", "auth_oauth2.signing_keys"),
        ("http.oauth_authorization_endpoint_params", "management.oauth_authorization_endpoint_params"),
    ] {
        let all = entries.below(prefix);
        let pairs = all.iter().map(|entry| format!("{}={}", &entry.key[prefix.len() + 1..], entry.value));
        all.first().inspect(|first| to.set_list(setting, pairs.collect(), Some(first)));
    }
    // `NAME = SCOPES`, or for a name with dots `1.alias = NAME` and `1.scope = SCOPES`.
    const ALIASES: &str = "auth_oauth2.scope_aliases";
    let all = entries.below(ALIASES);
    let rows = all.iter().filter(|entry| !entry.key.ends_with(".alias")).map(|entry| {
        let named = entry.key.strip_suffix(".scope").and_then(|row| entries.get(&format!("{row}.alias")));
        format!("{} {ARROW} {}", named.map_or(&entry.key[ALIASES.len() + 1..], |it| &it.value), entry.value)
    });
    all.first().inspect(|first| to.set_list(ALIASES, rows.collect(), Some(first)));
}
