//! Who may log in, from where and how.

use super::Translation;
use crate::config::error::ConfigError;

/// The user of RabbitMQ's defaults, and its password.
const GUEST: &str = "guest";

pub(super) fn translate(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    loopback_users(to)?;
    backends(to)?;
    let entries = to.entries;
    let mechanisms = entries.below("auth_mechanisms");
    let offers = |name: &str| mechanisms.is_empty() || mechanisms.iter().any(|entry| entry.value == name);
    if !offers("PLAIN") && !offers("AMQPLAIN") {
        return Err(mechanisms[0]
            .refusal("logins by password cannot be switched off; add PLAIN, and clear passwords"));
    }
    let has_anonymous_devices = !entries.is("mqtt.allow_anonymous", "false");
    if let Some(user) =
        entries.get("mqtt.default_user").filter(|user| has_anonymous_devices && user.value != GUEST)
    {
        return Err(
            user.refusal("the anonymous user is one for all protocols; write anonymous_login_user instead")
        );
    }
    if !offers("ANONYMOUS") {
        // A guest with the password of every manual could log in by PLAIN as well.
        let mut own =
            ["anonymous_login_user", "anonymous_login_pass"].into_iter().filter_map(|key| entries.get(key));
        match own.find(|entry| ![GUEST, "none"].contains(&&*entry.value)) {
            Some(own) if has_anonymous_devices => {
                return Err(own
                    .refusal("anonymous logins are for all protocols or none; add the mechanism ANONYMOUS"));
            }
            None if entries.is("mqtt.allow_anonymous", "true") => {}
            _ => to.set("auth.anonymous_user", "none", mechanisms.first().copied()),
        }
    }
    // Otherwise anybody could be a guest whose password was changed, and who may connect from afar.
    if entries.get("anonymous_login_pass").is_none() {
        to.set("auth.anonymous_pass", GUEST, None);
    }
    let by_certificate = entries.get("mqtt.ssl_cert_login").filter(|entry| entry.value != "true");
    match by_certificate.filter(|_| entries.is("ssl_options.verify", "verify_peer")) {
        Some(entry) => {
            Err(entry.refusal("a device with a certificate and no user name always logs in by it"))
        }
        None => Ok(()),
    }
}

fn loopback_users(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    let (whole, named) = (to.entries.get("loopback_users"), to.entries.below("loopback_users"));
    if let Some(whole) = whole.filter(|whole| whole.value != "none") {
        return Err(whole.invalid("none"));
    }
    let mut users = Vec::from_iter(whole.is_none().then(|| GUEST.to_owned()));
    for entry in &named {
        let user = entry.key.split_once('.').map_or("", |(_, user)| user);
        users.retain(|known| known != user);
        match &*entry.value {
            "true" => users.push(user.to_owned()),
            "false" => {}
            _ => return Err(entry.invalid("true or false")),
        }
    }
    whole.or(named.first().copied()).inspect(|entry| to.set_list("auth.loopback_users", users, Some(entry)));
    Ok(())
}

fn backends(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    let (entries, backends) = (to.entries, to.entries.below("auth_backends"));
    let kind = |value: &'_ str| value.trim_start_matches("rabbit_auth_backend_").to_owned();
    let has = |wanted: &str| backends.iter().any(|entry| kind(&entry.value) == wanted);
    let is_foreign = |value: &str| !matches!(&*kind(value), "internal" | "oauth2" | "oauth");
    if let Some(other) =
        backends.iter().find(|entry| is_foreign(&entry.value) || entry.key.matches('.').count() > 1)
    {
        return Err(other
            .refusal("only the backends internal and oauth2 exist, each for logins and permissions alike"));
    }
    if let Some(first) = backends.first().filter(|_| !has("internal")) {
        return Err(first.refusal("the broker's own users can always log in; add the backend internal"));
    }
    if !has("oauth2") && !has("oauth") {
        entries
            .below("auth_oauth2")
            .into_iter()
            .for_each(|entry| to.warn(entry, "auth_backends lacks oauth2"));
        return Ok(());
    }
    for name in ["resource_server_id", "issuer", "scope_prefix", "additional_scopes_key"] {
        let key = format!("auth_oauth2.{name}");
        entries.get(&key).inspect(|entry| to.set(&key, &entry.value, Some(entry)));
    }
    to.set_all("auth_oauth2.preferred_username_claims", "auth_oauth2.preferred_username_claims");
    let keys = entries.below("auth_oauth2.signing_keys");
    let Some(first) = keys.first() else {
        return Err(
            backends[0].refusal("keys are not fetched from the provider; add auth_oauth2.signing_keys")
        );
    };
    let with_id = keys
        .iter()
        .map(|key| format!("{}={}", key.key.trim_start_matches("auth_oauth2.signing_keys."), key.value));
    to.set_list("auth_oauth2.signing_keys", with_id.collect(), Some(first));
    Ok(())
}
