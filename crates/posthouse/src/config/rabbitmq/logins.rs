//! Who may log in, from where and how.

use super::Translation;
use crate::config::error::ConfigError;

/// The user of RabbitMQ's defaults, and its password.
const GUEST: &str = "guest";

pub(super) fn translate(to: &mut Translation<'_>) -> Result<(), ConfigError> {
    loopback_users(to)?;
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
