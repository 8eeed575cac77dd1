//! What an import would replace with something else, for its dry run.

use std::collections::HashMap;

use posthouse_auth::authorities::Authorities;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::Value;

use super::{Definitions, Password, check, export, read};
use crate::losses::{Loss, named, policies};
use crate::preview::copy_policies;
use crate::{Result, find_vhost};

/// Returns the losses of [`import`](super::import()), into one virtual host or into those that the document names.
///
/// # Errors
/// The import would be refused.
pub fn losses(broker: &Broker, document: &[u8], vhost: Option<&str>) -> Result<Vec<Loss>> {
    let into = vhost.map(|vhost| find_vhost(broker.vhosts(), vhost)).transpose()?;
    let new = check::check(broker, read::read(document, into.as_ref().map(|vhost| vhost.name()))?, false)?;
    let mut losses = of_users(broker.authorities(), &new);
    for (name, value) in &new.global_parameters {
        let differs = broker.parameters().look(name, |old| old != value) == Some(true);
        losses.extend(replaced(differs, "parameters", &format!("global parameter '{name}'")));
    }
    for vhost in broker.vhosts().list() {
        losses.extend(of_settings(&vhost, &new)?);
        // Messages come first, because the notice before a real import is cut short.
        losses.splice(..0, of_policies(broker, &vhost, &new)?);
    }
    Ok(losses)
}

fn replaced(differs: bool, what: &str, of: &str) -> Option<Loss> {
    differs.then(|| Loss::new(1, what, of))
}

fn of_users(authorities: &Authorities, all: &Definitions) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (new, old) in all.users.iter().filter_map(|new| Some((new, authorities.user(&new.name)?))) {
        let of = format!("user '{}'", new.name);
        // A password is not verified: that is slow, and would test a guess without a record in the audit log.
        let keeps_hash = matches!(&new.password, Password::Hash(hash) if Some(hash) == old.password.as_ref());
        losses.extend(replaced(old.password.is_some() && !keeps_hash, "password hashes", &of));
        let tags = old.tags.iter().filter(|tag| !new.tags.contains(tag));
        losses.extend(tags.map(|tag| Loss::new(1, "tags", format!("{tag} of {of}"))));
        losses.extend(of_limits(&old.limits.to_value(), &new.limits.to_value(), &of));
    }
    let patterns: HashMap<_, _> =
        all.permissions.iter().map(|new| ((&*new.user, &*new.vhost), &new.patterns)).collect();
    for old in authorities.permissions() {
        let new = patterns.get(&(&*old.user, &*old.vhost));
        let differs = new.is_some_and(|new| new.each_ref() != [&old.configure, &old.write, &old.read]);
        losses.extend(replaced(differs, "permissions", &named("user", &old.user, &old.vhost)));
    }
    let topics = all.topic_permissions.iter();
    let patterns: HashMap<_, _> =
        topics.map(|new| ((&*new.user, &*new.vhost, &*new.exchange), &new.patterns)).collect();
    for old in authorities.topic_permissions() {
        let new = patterns.get(&(&*old.user, &*old.vhost, &*old.exchange));
        let differs = new.is_some_and(|new| new.each_ref() != [&old.write, &old.read]);
        let of = format!("user '{}' for {}", old.user, named("exchange", &old.exchange, &old.vhost));
        losses.extend(replaced(differs, "topic permissions", &of));
    }
    losses
}

fn of_limits(old: &Value, new: &Value, of: &str) -> Vec<Loss> {
    let changed = old.as_object().into_iter().flatten().filter(|(key, value)| new[key.as_str()] != **value);
    changed.map(|(key, value)| Loss::new(1, "limits", format!("{key} {value} of {of}"))).collect()
}

/// Compares the metadata, limits and parameters of a virtual host.
fn of_settings(vhost: &VirtualHost, all: &Definitions) -> Result<Vec<Loss>> {
    let (name, mut losses) = (vhost.name(), Vec::new());
    for new in all.vhosts.iter().filter(|new| new.name == *name) {
        let (mut metadata, of) = (vhost.metadata(), format!("vhost '{name}'"));
        metadata.update(&Value::Object(new.metadata.clone()))?;
        losses.extend(replaced(metadata.to_value() != vhost.metadata().to_value(), "metadata", &of));
        if !new.limits.is_empty() {
            losses.extend(of_limits(&vhost.limits().to_value(), &new.limits.to_value(), &of));
        }
    }
    let parameters = all.parameters.iter().filter(|new| new.vhost == *name);
    let values: HashMap<_, _> = parameters.map(|new| ([&*new.component, &*new.name], &new.value)).collect();
    for old in export::parameters(vhost) {
        let key = ["component", "name"].map(|field| old[field].as_str().unwrap_or_default());
        let differs = values.get(&key).is_some_and(|new| **new != old["value"]);
        losses.extend(replaced(differs, "parameters", &named(key[0], key[1], name)));
    }
    Ok(losses)
}

fn of_policies(broker: &Broker, vhost: &VirtualHost, all: &Definitions) -> Result<Vec<Loss>> {
    let imported: Vec<_> = all.policies.iter().filter(|new| new.vhost == *vhost.name()).collect();
    if imported.is_empty() {
        return Ok(Vec::new());
    }
    let (mut after, mut losses) = (copy_policies(vhost)?, Vec::new());
    for new in imported {
        let differs = after.list(new.kind).any(|old| old.name == new.policy.name && *old != new.policy);
        let of = named(new.kind.component(), &new.policy.name, vhost.name());
        losses.extend(replaced(differs, "policies", &of));
        after.set(new.kind, new.policy.clone())?;
    }
    Ok([policies::of_new_limits(broker, vhost, &after)?, losses].concat())
}
