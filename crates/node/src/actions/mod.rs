//! The operators' actions that rewrite the state of a queue or virtual host, or that the broker also takes by itself.
//! They are here so that this state stays private. All others, and every listing, are in `posthouse_admin`.
//!
//! These calls block, and return when their result survives a restart. Change definitions by way of [`change`].

pub mod messages;
pub mod parameters;
pub mod set_policy;
pub mod vhosts;

use std::sync::Arc;

use posthouse_auth::authorities::AuthError;
use posthouse_auth::providers::Backend;
use posthouse_model::errors::BrokerError;
use posthouse_model::limits::InvalidLimits;
use posthouse_model::name::Name;
use posthouse_model::policy::InvalidPolicy;
use posthouse_storage::StorageError;
use posthouse_storage::meta::MetaError;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::definitions::DefinitionsError;
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::monitoring::events::declarations::{PURGED, purge_fields};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::metadata::InvalidMetadata;

use crate::broker::Broker;
use crate::broker::accounts::Accounts;
use crate::broker::declare::DeleteIf;
use crate::cluster::all_nodes::probing::probe_home;
use crate::cluster::queues::unshared::{delete_unshared, purge_unshared};
use crate::cluster::requests::format::CallError;
use crate::session::client::Client;
use crate::session::connections::Connections;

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
    /// A queue cannot move to another replication group, with the reason.
    #[error("queue '{0}' cannot move: {1}")]
    NotMovable(String, String),
    /// The move of a queue cannot be cancelled, with the reason.
    #[error("the move of queue '{0}' cannot be cancelled: {1}")]
    NotCancellable(String, &'static str),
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
    /// Replicas cannot be moved as asked, for this reason.
    #[error("{0}")]
    Placement(String),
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

/// The result of an action.
pub type Result<T> = std::result::Result<T, AdminError>;

/// Makes changes on behalf of a user, whom events will name. One call runs at a time, so that changes are stored in the
/// order in which they were made.
pub fn change<T>(broker: &Broker, user: &Name, changes: impl FnOnce() -> T) -> T {
    let _turn = broker.lock_changes();
    events::acting(user, changes)
}

/// Ends the connections of a deleted user.
pub fn close_for_deleted_user(accounts: &Accounts, connections: &Connections, name: &str) {
    connections.close(|info| info.is_of(name, Backend::Internal), &BrokerError::UserDeleted(name.to_owned()));
    accounts.forget(name);
}

/// Deletes a queue, an exclusive one too. Returns the number of its ready messages.
pub fn delete_queue(broker: &Broker, vhost: &str, name: &str, when: DeleteIf) -> Result<u64> {
    let vhost = find_vhost(broker.vhosts(), vhost)?;
    let Some(queue) = vhost.find_queue(name) else {
        return delete_unshared(broker, vhost.name(), name, when);
    };
    if !broker.deletes_without_database(&queue, when) {
        probe_home(broker, &vhost, &queue)?;
    }
    let messages = broker.delete_queue(&vhost, name, when, None)?;
    broker.store().meta().flush()?;
    Ok(messages)
}

/// Purges a queue. Returns the number of removed messages.
pub fn purge_queue(broker: &Broker, vhost: &str, name: &str) -> Result<u64> {
    let vhost = find_vhost(broker.vhosts(), vhost)?;
    let messages = match vhost.find_queue(name) {
        Some(queue) => {
            probe_home(broker, &vhost, &queue)?;
            broker.purge(&vhost, &queue, None).wait()?
        }
        None => purge_unshared(broker, vhost.name(), name)?,
    };
    broker.events().emit(PURGED, |fields| purge_fields(fields, (vhost.name(), name), messages));
    broker.services().sync()?;
    Ok(messages)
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

/// Waits until the changes of definitions so far are stored, and this node knows how they have ended.
pub fn until_stored(broker: &Arc<Broker>) -> Reply<()> {
    let (broker, settled) = (broker.clone(), broker.until_settled());
    let needs = Positions { meta: broker.store().applied(), ..Positions::default() };
    Reply::new(async move {
        broker.until_passed(&Arc::default(), needs).await;
        settled.await;
    })
}
