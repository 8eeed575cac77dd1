//! Applies checked definitions to the broker, section by section.

use std::collections::{BTreeSet, HashMap, HashSet};

use posthouse_auth::authorities::Authorities;
use posthouse_auth::password::PasswordHash;
use posthouse_auth::users::{AuthChange, PermissionRecord, TopicPermissionRecord, User};
use posthouse_model::limits::VhostLimits;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;
use posthouse_model::support::sort::ColdSort;
use posthouse_node::actions::set_policy::put_policy;
use posthouse_node::actions::vhosts::{put_metadata, put_vhost_limits};
use posthouse_node::broker::Broker;
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::definitions::DefinitionsError;
use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::definitions::records::VHOST_LIMITS;
use posthouse_vhosts::monitoring::events::Events;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::acls::ACL;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::link_parameters::{COMPONENTS, SWITCH};
use posthouse_vhosts::vhost::metadata::VhostMetadata;
use posthouse_vhosts::vhost::validation::{REGISTRY, REVISION, VALIDATION};
use posthouse_vhosts::vhost::{VirtualHost, apply_policies};
use serde_json::Value;

use super::read::binding_label;
use super::{
    Definitions, Notes, ParameterDefinition, Password, PolicyDefinition, UserDefinition, VhostDefinition,
    registries,
};
use crate::AdminError;

type Result<T> = std::result::Result<T, DefinitionsError>;

/// Applies the definitions. Returns the skipped objects.
pub(super) fn apply(broker: &Broker, definitions: Definitions, holds_links: bool) -> Result<Notes> {
    let Definitions { users, vhosts, mut parameters, global_parameters, exchanges, queues, .. } = definitions;
    let mut left_out = definitions.left_out;
    for vhost in vhosts {
        let label = format!("vhost '{}'", vhost.name);
        put_vhost(broker, vhost).map_err(|problem| stopped(&label, problem))?;
    }
    let put = |parameter: ParameterDefinition| {
        let label = format!("{} '{}' in vhost '{}'", parameter.component, parameter.name, parameter.vhost);
        put_parameter(broker.vhosts(), broker.store(), broker.events(), parameter, holds_links)
            .map_err(|problem| stopped(&label, problem))
    };
    // Restrictions come before access, because clients are served meanwhile, and a kill may end the import.
    parameters
        .extract_if(.., |it| it.component == ACL && it.value["permission"] == "deny")
        .try_for_each(put)?;
    registries::skip_to(broker, definitions.first_schema_id);
    for user in users {
        let label = format!("user '{}'", user.name);
        put_user(broker.store(), broker.authorities(), user).map_err(|problem| stopped(&label, problem))?;
    }
    for permission in definitions.permissions {
        let label = format!("permissions of user '{}' in vhost '{}'", permission.user, permission.vhost);
        let [configure, write, read] = permission.patterns;
        let (user, vhost) = (Name::truncated(&permission.user), permission.vhost);
        let record = PermissionRecord { user, vhost, configure, write, read };
        put_auth(broker.store(), broker.authorities(), AuthChange::PutPermissions(record))
            .map_err(|problem| stopped(&label, problem))?;
    }
    for permission in definitions.topic_permissions {
        let label =
            format!("topic permissions of user '{}' in vhost '{}'", permission.user, permission.vhost);
        let [write, read] = permission.patterns;
        let [user, exchange] = [permission.user, permission.exchange].map(|name| Name::truncated(&name));
        let record = TopicPermissionRecord { user, vhost: permission.vhost, exchange, write, read };
        put_auth(broker.store(), broker.authorities(), AuthChange::PutTopicPermissions(record))
            .map_err(|problem| stopped(&label, problem))?;
    }
    for (vhost, records) in registries::by_vhost(&parameters) {
        registries::import(broker, vhost, &records)
            .map_err(|problem| stopped(&format!("schema registry of vhost '{vhost}'"), problem))?;
    }
    // A rule without its schemas would fail every message.
    parameters.cold_sort_by_key(|parameter| parameter.component == VALIDATION);
    let has_links = parameters.iter().any(|parameter| COMPONENTS.contains(&&*parameter.component));
    parameters.into_iter().try_for_each(put)?;
    for (name, value) in global_parameters {
        broker.parameters().put(broker.store(), broker.events(), &name, value);
    }
    if has_links {
        broker.keep_cluster_name();
    }
    put_policies(broker, definitions.policies)?;
    for (vhost, exchange) in exchanges {
        limit_pending(broker.store())?;
        let label = format!("exchange '{}' in vhost '{vhost}'", exchange.name);
        let vhost = find_vhost(broker.vhosts(), &vhost)?;
        broker.declare_exchange(&vhost, exchange).map_err(|problem| stopped(&label, problem))?;
    }
    for (vhost, queue) in queues {
        limit_pending(broker.store())?;
        let label = format!("queue '{}' in vhost '{vhost}'", queue.name);
        let vhost = find_vhost(broker.vhosts(), &vhost)?;
        broker.import_queue(&vhost, &queue).map_err(|problem| stopped(&label, problem))?;
    }
    bind(broker.vhosts(), broker.store(), definitions.bindings, &mut left_out)?;
    Ok(left_out)
}

fn stopped(label: &str, problem: impl std::fmt::Display) -> DefinitionsError {
    DefinitionsError::Stopped(format!("{label}: {problem}"))
}

/// Waits while many changes are pending: the metadata store accepts them without waiting, and they must not pile up.
fn limit_pending(store: &Store) -> Result<()> {
    let meta = store.meta();
    if meta.congested() { Ok(meta.flush()?) } else { Ok(()) }
}

/// Finds a virtual host that existed when it was checked; it may be deleted by now.
fn find_vhost(vhosts: &VirtualHosts, name: &Name) -> Result<std::sync::Arc<VirtualHost>> {
    vhosts.get(name).map_err(|_| stopped(&format!("vhost '{name}'"), "it does not exist any more"))
}

fn put_vhost(broker: &Broker, vhost: VhostDefinition) -> std::result::Result<(), AdminError> {
    let VhostDefinition { name, metadata, limits } = vhost;
    let said = Value::Object(metadata);
    let mut all = VhostMetadata::default();
    all.update(&said)?;
    if !broker.add_vhost(&name, all) {
        put_metadata(broker.store(), &*crate::find_vhost(broker.vhosts(), &name)?, &said)?;
    }
    if !limits.is_empty() {
        put_vhost_limits(
            broker.store(),
            broker.events(),
            &*crate::find_vhost(broker.vhosts(), &name)?,
            limits,
        );
    }
    Ok(())
}

fn put_user(
    store: &Store,
    authorities: &Authorities,
    user: UserDefinition,
) -> std::result::Result<(), AdminError> {
    let UserDefinition { name, password, tags, limits } = user;
    let password = match password {
        Password::None => None,
        Password::Hash(hash) => Some(hash),
        Password::Plain(text) => Some(hashed(authorities, text.as_bytes())?),
    };
    let changes = authorities.put_user(User { name, password, tags, limits, number: UserNumber::NONE })?;
    store.persist_auth(&changes);
    Ok(())
}

fn hashed(authorities: &Authorities, password: &[u8]) -> std::result::Result<PasswordHash, AdminError> {
    let hashed = authorities.settings().hash(password);
    hashed.map_err(|problem| posthouse_auth::authorities::AuthError::from(problem).into())
}

fn put_auth(
    store: &Store,
    authorities: &Authorities,
    change: AuthChange,
) -> std::result::Result<(), AdminError> {
    authorities.restore(change.clone())?;
    store.persist_auth(&[change]);
    Ok(())
}

fn put_parameter(
    vhosts: &VirtualHosts,
    store: &Store,
    events: &Events,
    parameter: ParameterDefinition,
    holds_links: bool,
) -> std::result::Result<(), AdminError> {
    let ParameterDefinition { vhost, component, name, value } = parameter;
    let vhost = crate::find_vhost(vhosts, &vhost)?;
    if component == VHOST_LIMITS {
        put_vhost_limits(store, events, &vhost, VhostLimits::from_value(&value)?);
    } else if ![SWITCH, REGISTRY, REVISION].contains(&&*component) {
        vhost.store_parameter(store, (&component, &name), Some(&value), holds_links);
    }
    Ok(())
}

/// Sets all policies before they are matched, once per virtual host, with existing objects.
fn put_policies(broker: &Broker, all: Vec<PolicyDefinition>) -> Result<()> {
    let mut touched = BTreeSet::new();
    for PolicyDefinition { vhost: vhost_name, kind, policy } in all {
        let label = format!("{} '{}' in vhost '{vhost_name}'", kind.component(), policy.name);
        let vhost = find_vhost(broker.vhosts(), &vhost_name)?;
        put_policy(broker.store(), broker.events(), &vhost, kind, policy)
            .map_err(|problem| stopped(&label, problem))?;
        touched.insert(vhost_name);
    }
    for vhost in &touched {
        apply_policies::apply(broker.services(), &*find_vhost(broker.vhosts(), vhost)?);
    }
    Ok(())
}

/// The identity of a binding, with its arguments as JSON.
type BindingKey = (Name, Name, DestinationName, Name, String);

/// Creates the bindings that do not exist yet. JSON does not distinguish 32-bit integers from 64-bit ones, so bindings
/// are compared by their JSON form: importing an export again binds nothing twice. Bindings that an exchange refuses
/// are left out, as by RabbitMQ: it may have another type than in the document.
fn bind(
    vhosts: &VirtualHosts,
    store: &Store,
    mut bindings: Vec<(Name, BindingRecord)>,
    left_out: &mut Notes,
) -> Result<()> {
    bindings.cold_sort_by_key(|(_, binding)| binding.partition_order());
    let names: BTreeSet<&Name> = bindings.iter().map(|(vhost, _)| vhost).collect();
    let mut known: HashSet<BindingKey> = HashSet::new();
    for name in names {
        let there = find_vhost(vhosts, name)?.with_topology(|topology| topology.bindings());
        known.extend(there.into_iter().map(|binding| {
            let arguments = table_value(&binding.arguments).to_string();
            (name.clone(), binding.source, binding.destination, binding.routing_key, arguments)
        }));
    }
    let mut last_orders = HashMap::new();
    for (vhost_name, binding) in bindings {
        limit_pending(store)?;
        let key = (
            vhost_name.clone(),
            binding.source.clone(),
            binding.destination.clone(),
            binding.routing_key.clone(),
            table_value(&binding.arguments).to_string(),
        );
        if !known.insert(key) {
            continue;
        }
        let destination = binding.destination.name();
        let label = binding_label(&vhost_name, &binding.source, destination, &binding.routing_key);
        let vhost = find_vhost(vhosts, &vhost_name)?;
        // A partition behind all others displaces none. To check each of thousands would take minutes.
        let is_last = binding.partition_order().is_some_and(|order| {
            let last = last_orders
                .entry((vhost_name.clone(), binding.source.clone()))
                .or_insert_with(|| Some(vhost.places(&binding.source)?.last()?.order));
            std::mem::replace(last, Some(order).max(*last)) < Some(order)
        });
        let checked = if is_last { Ok(()) } else { vhost.check_numbers_stay(&binding) };
        // The history of a recent-history exchange is only for bindings that a client makes.
        if let Err(problem) = checked.and_then(|()| vhost.bind(store, binding)) {
            left_out.note(format!("{label}: {problem}"));
        }
    }
    Ok(())
}
