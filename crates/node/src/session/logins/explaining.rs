//! Tells an operator what a login would give, or why it is refused. It is no login: nothing is counted or delayed.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use posthouse_auth::authorities::{Authorities, Identity};
use posthouse_auth::providers::{Attempt, Backend, Origin, Password};
use posthouse_auth::tokens::is_token;
use posthouse_vhosts::clock::now_ms;

use super::{Proof, backends, verifying};
use crate::broker::Broker;

const LOCAL: Origin = Origin { address: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), device: None };

/// Returns the explanation in lines. It is for a client on the broker's own machine.
pub async fn explain(broker: &Broker, user: &str, password: &[u8]) -> Vec<String> {
    let (authorities, mut lines) = (broker.authorities(), Vec::new());
    let identity = match is_token(password) && authorities.accepts_tokens() {
        true => by_token(authorities, password, &mut lines).await,
        false => by_password(broker, user, password, &mut lines).await,
    };
    let Some(identity) = identity else {
        lines.push("login: refused".to_owned());
        return lines;
    };
    let (authn, authz) = (identity.authn(), identity.authz());
    lines.extend([
        "login: accepted".to_owned(),
        format!("backend: {}", authn.name()),
        format!("user: {}", identity.user),
        format!("tags: {}", listed(&identity.tags)),
    ]);
    lines.extend((authz != authn).then(|| format!("authorized by: {}", authz.name())));
    if let Some(grant) = &identity.grant {
        if matches!(authz, Backend::OAuth2 | Backend::Ldap) {
            lines.push(format!("scopes: {}", listed(grant.scopes.texts())));
        }
        if authn == Backend::OAuth2 {
            lines.push(format!("expires: in {} s", grant.expires_at_ms.saturating_sub(now_ms()) / 1_000));
        }
    }
    let mut open = Vec::new();
    for vhost in broker.vhosts().list() {
        let is_known = authorities.ask_about_vhost(&identity, vhost.name()).await.is_ok();
        if is_known && authorities.access_of(&identity, vhost.name()).is_ok() {
            open.push(vhost.name().to_string());
        }
    }
    lines.push(format!("virtual hosts: {}", listed(&open)));
    if authorities.check_origin(&identity.user, false).is_err() {
        lines.push("only from the broker's own machine: the user is in auth.loopback_users".to_owned());
    }
    lines
}

async fn by_token(
    authorities: &Arc<Authorities>,
    token: &[u8],
    lines: &mut Vec<String>,
) -> Option<Arc<Identity>> {
    let fetched = match authorities.source_of_missing_key(token) {
        Some(keys) => keys.refresh().await,
        None => Ok(()),
    };
    let login = verifying::log_in_here(authorities, Proof::Token(token.to_vec()), LOCAL, true).await;
    lines.push(format!(
        "oauth2: {}",
        login.as_ref().map_or_else(ToString::to_string, |_| "accepted".to_owned())
    ));
    lines.extend(fetched.err().map(|problem| format!("  keys cannot be fetched: {problem}")));
    let notes = authorities.settings().tokens.iter().flat_map(|verifier| verifier.describe(token));
    lines.extend(notes.map(|note| format!("  {note}")));
    login.ok()
}

async fn by_password(
    broker: &Broker,
    user: &str,
    password: &[u8],
    lines: &mut Vec<String>,
) -> Option<Arc<Identity>> {
    if is_token(user.as_bytes()) {
        lines.push("oauth2: expected the token as the password, got it as the user name".to_owned());
        return None;
    }
    if is_token(password) {
        lines.push("oauth2: not asked, because auth_oauth2.resource_server_id is not set".to_owned());
    }
    let attempt =
        Attempt { user: user.to_owned(), password: Some(Password(password.to_vec())), origin: LOCAL };
    for (backend, verdict) in backends::ask(broker.authorities(), &broker.logins().1, attempt).await {
        match verdict {
            Ok((identity, notes)) => {
                lines.push(format!("{}: accepted", backend.name()));
                lines.extend(notes.iter().map(|note| format!("  {note}")));
                return Some(identity);
            }
            Err(denial) => lines.push(format!("{}: {denial}", backend.name())),
        }
    }
    None
}

fn listed(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(" ") }
}
