//! Operators' actions on a running broker: users, permissions, virtual hosts, queues and connections.
//!
//! These calls block: passwords are hashed and definitions are waited for, so call them on a blocking thread, and those
//! that change definitions by way of [`change`]. They return when their result survives a restart. This module does no
//! socket I/O or formatting; listings are in [`crate::admin::listings`].

use std::sync::Arc;

use posthouse_auth::authorities::{AuthError, Authorities};
use posthouse_auth::password::PasswordHash;
use posthouse_auth::providers::Backend;
use posthouse_auth::users::{AuthChange, User};
use posthouse_model::errors::BrokerError;
use posthouse_model::limits::{InvalidLimits, UserLimits};
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;
use posthouse_model::policy::InvalidPolicy;
use posthouse_storage::StorageError;
use posthouse_storage::meta::MetaError;

use crate::broker::Broker;
use crate::broker::accounts::Accounts;
use crate::broker::declare::{DeleteIf, QueueDeclaration};
use crate::cluster::requests::format::CallError;
use crate::definitions::DefinitionsError;
use crate::monitoring::events::declarations::{PURGED, purge_fields};
use crate::monitoring::events::{self, Fields};
use crate::session::client::Client;
use crate::session::connections::Connections;
use crate::store::Store;
use crate::vhost::VirtualHost;
use crate::vhost::all::VirtualHosts;
use crate::vhost::metadata::InvalidMetadata;

/// Why an action failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// A user, password or pattern.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// A wrong password, or no login by password.
    #[error("user '{0}' cannot be authenticated with this password")]
    Refused(String),
    /// The virtual host does not exist.
    #[error("virtual host '{0}' does not exist")]
    NoSuchVhost(String),
    /// The virtual host exists already.
    #[error("virtual host '{0}' already exists")]
    VhostExists(String),
    /// The virtual host is protected from deletion.
    #[error("virtual host '{0}' is protected from deletion; use disable_vhost_deletion_protection first")]
    ProtectedVhost(String),
    /// The virtual host's name is empty or too long.
    #[error("expected a virtual host name of 1 to 255 bytes, got {0}")]
    InvalidVhostName(usize),
    /// The source and the target of messages are the same queue.
    #[error("expected a target queue other than the source '{0}'")]
    SameQueue(String),
    /// A queue cannot be converted: its name, the new type, and why.
    #[error("queue '{0}' cannot become a {1} queue: {2}")]
    NotConvertible(String, &'static str, String),
    /// Messages would be removed from a stream.
    #[error("messages of stream '{0}' are removed only by retention; they can be copied")]
    LeavesStream(String),
    /// An alarm is on, for this reason, and the action would add messages.
    #[error("publishers are blocked: the broker is {0}")]
    Blocked(String),
    /// A command failed on another node of the cluster.
    #[error("on node '{node}': {reason}")]
    OnNode {
        /// The node.
        node: String,
        /// Its error.
        reason: String,
    },
    /// An action for all nodes has no result from these.
    #[error("not confirmed by {}: the request is carried out on the other nodes", .0.join(", "))]
    Unconfirmed(Vec<String>),
    /// Another node was needed, and has given no result.
    #[error("node '{node}' is not available: {why}")]
    NodeSilent {
        /// The node.
        node: String,
        /// The reason.
        why: CallError,
    },
    /// An MQTT session that holds the messages of a configured bridge would be deleted.
    #[error("session '{0}' is the buffer of a bridge; remove the bridge from the configuration first")]
    SessionOfBridge(String),
    /// The connection does not exist.
    #[error("connection '{0}' does not exist")]
    NoSuchConnection(String),
    /// The stream does not exist, or is a queue of another type.
    #[error("no stream '{stream}' in vhost '{vhost}'")]
    NoSuchStream {
        /// Its name.
        stream: String,
        /// Its virtual host.
        vhost: String,
    },
    /// The name of a super stream, or of one of its partitions, is taken by this queue or exchange.
    #[error("{0} already exists")]
    SuperStreamExists(String),
    /// The super stream does not exist.
    #[error("no super stream '{name}' in vhost '{vhost}'")]
    NoSuchSuperStream {
        /// Its name.
        name: String,
        /// Its virtual host.
        vhost: String,
    },
    /// An invalid super stream.
    #[error("{0}")]
    SuperStream(String),
    /// No scheduled message has this id.
    #[error("no scheduled message with id {id:016x} in vhost '{vhost}'")]
    NotScheduled {
        /// The id.
        id: u64,
        /// The virtual host.
        vhost: String,
    },
    /// The stream has stored no offset for this name.
    #[error("no offset is stored for '{reference}' in stream '{stream}' in vhost '{vhost}'")]
    NoStoredOffset {
        /// The consumer's name.
        reference: String,
        /// The stream's name.
        stream: String,
        /// Its virtual host.
        vhost: String,
    },
    /// This many sessions did not respond.
    #[error("{0} connections did not answer in time")]
    NoAnswer(usize),
    /// An invalid policy, parameter or limit.
    #[error("Validation failed: {0}")]
    Invalid(String),
    /// The policy, parameter or limit does not exist.
    #[error("Parameter does not exist")]
    NoSuchParameter,
    /// The shovel, upstream or federation link does not exist.
    #[error("there is no such shovel, upstream or link")]
    NoSuchLink,
    /// A parameter's value is not JSON.
    #[error("JSON decoding error. Reason: {0}")]
    NotJson(String),
    /// A policy is set or cleared as a parameter.
    #[error("policies may not be {0} using this method")]
    PolicyAsParameter(&'static str),
    /// The imported definitions are refused.
    #[error(transparent)]
    Definitions(#[from] DefinitionsError),
    /// An error that clients get, too.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// Messages cannot be read from their segment.
    #[error("messages cannot be read: {0}")]
    Unreadable(StorageError),
    /// The change was applied but cannot be persisted.
    #[error("the change is applied but not persisted: {0}")]
    Meta(#[from] MetaError),
    /// The change was applied but cannot be persisted.
    #[error("the change is applied but not persisted: {0}")]
    Storage(#[from] StorageError),
}

impl From<InvalidPolicy> for AdminError {
    fn from(invalid: InvalidPolicy) -> Self {
        Self::Invalid(invalid.0)
    }
}

impl From<InvalidLimits> for AdminError {
    fn from(invalid: InvalidLimits) -> Self {
        Self::Invalid(invalid.0)
    }
}

impl From<InvalidMetadata> for AdminError {
    fn from(invalid: InvalidMetadata) -> Self {
        Self::Invalid(invalid.0)
    }
}

type Result<T> = std::result::Result<T, AdminError>;

/// Makes changes on behalf of a user, whom events will name. One call runs at a time, so that changes are stored in the
/// order in which they were made.
pub fn change<T>(broker: &Broker, user: &Name, changes: impl FnOnce() -> T) -> T {
    let _turn = broker.lock_changes();
    events::acting(user, changes)
}

/// Adds a user without permissions.
pub fn add_user(broker: &Broker, name: &str, password: &[u8]) -> Result<()> {
    let changes = broker.authorities().add_user(name, password)?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("user.created", |fields| fields.text("name", name));
    Ok(())
}

/// Creates a user, or replaces the password and tags of an existing one. Returns whether the user is new. Without a
/// password there is no login by password. Limits and permissions stay.
pub fn put_user(
    broker: &Broker,
    name: &str,
    password: Option<PasswordHash>,
    tags: Vec<String>,
) -> Result<bool> {
    let authorities = broker.authorities();
    let checked = Name::new(name).ok().filter(|name| !name.is_empty());
    let checked = checked.ok_or(AuthError::InvalidName(name.len()))?;
    let (limits, number) = (authorities.user_limits(name), UserNumber::NONE);
    let (is_new, has_password) = (limits.is_none(), password.is_some());
    let limits = limits.unwrap_or_default();
    let user = User { name: checked, password, tags: tags.clone(), limits, number };
    let changes = authorities.put_user(user)?;
    persist_auth(broker.store(), &changes)?;
    let key = match (is_new, has_password) {
        (true, _) => "user.created",
        (false, true) => "user.password.changed",
        (false, false) => "user.password.cleared",
    };
    broker.events().emit(key, |fields| fields.text("name", name));
    broker.events().emit("user.tags.set", |fields| fields.text("name", name).texts("tags", &tags));
    Ok(is_new)
}

/// Deletes a user with their permissions and closes their connections.
pub fn delete_user(broker: &Broker, name: &str) -> Result<()> {
    let changes = broker.authorities().delete_user(name)?;
    persist_auth(broker.store(), &changes)?;
    close_for_deleted_user(broker.accounts(), broker.connections(), name);
    broker.events().emit("user.deleted", |fields| fields.text("name", name));
    Ok(())
}

/// Ends the connections of a deleted user.
pub(crate) fn close_for_deleted_user(accounts: &Accounts, connections: &Connections, name: &str) {
    connections.close(|info| info.is_of(name, Backend::Internal), &BrokerError::UserDeleted(name.to_owned()));
    accounts.forget(name);
}

/// Changes a user's password. Connections stay open.
pub fn change_password(broker: &Broker, name: &str, password: &[u8]) -> Result<()> {
    let changes = broker.authorities().change_password(name, password)?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("user.password.changed", |fields| fields.text("name", name));
    Ok(())
}

/// Removes a user's password, so that logins with one are refused.
pub fn clear_password(broker: &Broker, name: &str) -> Result<()> {
    let changes = broker.authorities().clear_password(name)?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("user.password.cleared", |fields| fields.text("name", name));
    Ok(())
}

/// Checks a password as a login does.
pub fn authenticate_user(authorities: &Authorities, name: &str, password: &[u8]) -> Result<()> {
    let checked = authorities.check_password(name, password);
    checked.map_err(|_| AdminError::Refused(name.to_owned()))
}

/// Replaces a user's tags.
pub fn set_user_tags(broker: &Broker, name: &str, tags: Vec<String>) -> Result<()> {
    let changes = broker.authorities().set_user_tags(name, tags.clone())?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("user.tags.set", |fields| fields.text("name", name).texts("tags", &tags));
    Ok(())
}

/// Replaces a user's patterns in a virtual host: configure, write, read.
pub fn set_permissions(broker: &Broker, user: &str, vhost: &str, patterns: [&str; 3]) -> Result<()> {
    check_vhost(broker.vhosts(), vhost)?;
    let [configure, write, read] = patterns;
    let changes = broker.authorities().set_permissions(user, vhost, configure, write, read)?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("permission.created", |fields| {
        let fields = fields.text("user", user).text("vhost", vhost).text("configure", configure);
        fields.text("write", write).text("read", read)
    });
    Ok(())
}

/// Removes a user's permissions in a virtual host; missing ones are no error.
pub fn clear_permissions(broker: &Broker, user: &str, vhost: &str) -> Result<()> {
    check_vhost(broker.vhosts(), vhost)?;
    clear_in_cluster(broker, || broker.authorities().clear_permissions(user, vhost))?;
    broker.events().emit("permission.deleted", |fields| fields.text("user", user).text("vhost", vhost));
    Ok(())
}

/// Sets limits of a user; those not named stay as they are.
pub fn set_user_limits(broker: &Broker, user: &str, limits: &UserLimits) -> Result<()> {
    let mut all = user_limits(broker.authorities(), user)?;
    all.update(limits);
    let changes = broker.authorities().set_user_limits(user, all)?;
    persist_auth(broker.store(), &changes)?;
    let fields = |fields: Fields| fields.text("name", "limits").text("username", user);
    broker.events().emit("user.limits.set", |empty| fields(empty).limits(&limits.to_value()));
    Ok(())
}

/// Removes a user's limit of that name, or with `all` every one.
pub fn clear_user_limits(broker: &Broker, user: &str, name: &str) -> Result<()> {
    let mut limits = user_limits(broker.authorities(), user)?;
    limits.clear(name);
    let changes = broker.authorities().set_user_limits(user, limits)?;
    persist_auth(broker.store(), &changes)?;
    broker
        .events()
        .emit("user.limits.cleared", |fields| fields.text("name", "limits").text("username", user));
    Ok(())
}

fn user_limits(authorities: &Authorities, user: &str) -> Result<UserLimits> {
    let limits = authorities.user_limits(user);
    limits.ok_or_else(|| AuthError::NoSuchUser(user.to_owned()).into())
}

/// Replaces a user's topic permissions for an exchange: write, read.
pub fn set_topic_permissions(
    broker: &Broker,
    user: &str,
    vhost: &str,
    exchange: &str,
    [write, read]: [&str; 2],
) -> Result<()> {
    check_vhost(broker.vhosts(), vhost)?;
    let changes = broker.authorities().set_topic_permissions(user, vhost, exchange, write, read)?;
    persist_auth(broker.store(), &changes)?;
    broker.events().emit("topic.permission.created", |fields| {
        let fields = fields.text("user", user).text("vhost", vhost).text("exchange", exchange);
        fields.text("write", write).text("read", read)
    });
    Ok(())
}

/// Removes a user's topic permissions, for one exchange or all of a virtual host; missing ones are no error.
pub fn clear_topic_permissions(
    broker: &Broker,
    user: &str,
    vhost: &str,
    exchange: Option<&str>,
) -> Result<()> {
    check_vhost(broker.vhosts(), vhost)?;
    clear_in_cluster(broker, || broker.authorities().clear_topic_permissions(user, vhost, exchange))?;
    broker.events().emit("topic.permission.deleted", |fields| fields.text("user", user).text("vhost", vhost));
    Ok(())
}

/// Deletes a queue, an exclusive one too. Returns the number of its ready messages.
pub fn delete_queue(broker: &Broker, vhost: &str, name: &str, when: DeleteIf) -> Result<u64> {
    let vhost = find_vhost(broker.vhosts(), vhost)?;
    let Some(queue) = vhost.find_queue(name) else { return broker.delete_unshared(vhost.name(), name, when) };
    if !broker.deletes_without_database(&queue, when) {
        broker.probe_home(&vhost, &queue)?;
    }
    let messages = broker.delete_queue(&vhost, name, when, None)?;
    broker.store().meta().flush()?;
    Ok(messages)
}

/// Declares a queue, or checks that the existing one is equivalent. Returns its name.
///
/// # Errors
/// The virtual host does not exist, or refuses the declaration.
pub fn declare_queue(broker: &Arc<Broker>, vhost: &str, declaration: QueueDeclaration) -> Result<String> {
    let mut operator = Client::operator(broker.clone(), find_vhost(broker.vhosts(), vhost)?);
    let (declared, _) = operator.declare_queue(&declaration)?;
    broker.store().meta().flush()?;
    Ok(declared.queue.definition.name.to_string())
}

/// Purges a queue. Returns the number of removed messages.
pub fn purge_queue(broker: &Broker, vhost: &str, name: &str) -> Result<u64> {
    let vhost = find_vhost(broker.vhosts(), vhost)?;
    let messages = match vhost.find_queue(name) {
        Some(queue) => {
            broker.probe_home(&vhost, &queue)?;
            broker.purge(&vhost, &queue, None).wait()?
        }
        None => broker.purge_unshared(vhost.name(), name)?,
    };
    broker.events().emit(PURGED, |fields| purge_fields(fields, (vhost.name(), name), messages));
    broker.services().sync()?;
    Ok(messages)
}

/// Fails if there is no such virtual host.
pub(crate) fn check_vhost(vhosts: &VirtualHosts, name: &str) -> Result<()> {
    find_vhost(vhosts, name).map(drop)
}

/// Creates a client of a virtual host for an operator.
///
/// # Errors
/// There is no such virtual host.
pub fn operator(broker: &Arc<Broker>, vhost: &str) -> Result<Client> {
    Ok(Client::operator(broker.clone(), find_vhost(broker.vhosts(), vhost)?))
}

/// The virtual host of that name.
pub fn find_vhost(vhosts: &VirtualHosts, name: &str) -> Result<Arc<VirtualHost>> {
    vhosts.get(name).map_err(|_| AdminError::NoSuchVhost(name.to_owned()))
}

/// Removes permissions, including those that this node does not know yet.
fn clear_in_cluster(
    broker: &Broker,
    clear: impl Fn() -> std::result::Result<Vec<AuthChange>, AuthError>,
) -> Result<()> {
    let cleared = broker
        .find_in_cluster(|| Some(clear()).filter(|changes| !changes.as_ref().is_ok_and(Vec::is_empty)))?;
    persist_auth(broker.store(), &cleared.transpose()?.unwrap_or_default())
}

fn persist_auth(store: &Store, changes: &[AuthChange]) -> Result<()> {
    store.persist_auth(changes);
    Ok(store.meta().flush()?)
}

pub mod all_nodes;
pub mod audit;
pub mod cluster;
pub mod databases;
pub mod descriptions;
pub mod health;
pub mod links;
pub mod listings;
pub mod messages;
pub mod mqtt;
mod parameters;
pub mod preview;
pub mod queues;
pub mod quorum_critical;
pub mod relay;
mod relayed;
pub mod schemas;
mod set_policy;
#[cfg(test)]
mod tests;
pub mod topics;
pub mod topology;
mod vhosts;

pub use all_nodes::actions::{ConnectionFilter, close_connections, set_tracing, trace_mqtt_client};
pub use parameters::{clear_global_parameter, clear_parameter, set_global_parameter, set_parameter};
pub(crate) use set_policy::put_policy;
pub use set_policy::{clear_policy, set_policy};
pub use vhosts::{add_vhost, clear_vhost_limits, delete_vhost, set_vhost_limits, update_vhost_metadata};
pub(crate) use vhosts::{put_limits, put_metadata, put_vhost_limits};
