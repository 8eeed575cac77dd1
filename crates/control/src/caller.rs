//! Whose permissions a command has.

use std::sync::Arc;

use posthouse_admin::{self as admin, AdminError};
use posthouse_auth::authorities::Identity;
use posthouse_model::name::Name;
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::monitoring::events::OPERATOR;

/// The sender of a command.
#[derive(Debug)]
pub(crate) enum Caller {
    /// The owner of a control socket, who may do everything.
    Operator,
    /// A user of the HTTP API.
    User(Arc<Identity>),
}

impl Caller {
    /// Returns the user; none for the operator.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        match self {
            Self::Operator => None,
            Self::User(user) => Some(user),
        }
    }

    /// Returns the name that events give as their author.
    pub(crate) fn name(&self) -> Name {
        self.identity().map_or_else(|| Name::truncated(OPERATOR), |user| user.user.clone())
    }

    /// Returns whether the caller is the operator, an administrator, or a user with this tag.
    pub(crate) fn counts_as(&self, tag: &str) -> bool {
        self.identity().is_none_or(|user| user.has_tag("administrator") || user.has_tag(tag))
    }

    /// Returns whether the caller may see all virtual hosts and connections.
    pub(crate) fn sees_all(&self) -> bool {
        self.counts_as("monitoring")
    }

    /// Returns whether the caller may see the objects of a virtual host.
    pub(crate) fn sees(&self, broker: &Broker, vhost: &str) -> bool {
        self.sees_all()
            || self.identity().is_some_and(|user| broker.authorities().access_of(user, vhost).is_ok())
    }

    /// Returns the caller as a client of a virtual host. Even an administrator needs permissions there.
    pub(crate) fn client(&self, broker: &Arc<Broker>, vhost: &str) -> Result<Client, AdminError> {
        let Self::User(user) = self else { return admin::operator(broker, vhost) };
        let vhost = admin::find_vhost(broker.vhosts(), vhost)?;
        let access = broker.authorities().access_of(user, vhost.name())?;
        let id = broker.connections().next_id();
        let info = ConnectionInfo::of(user, id, "HTTP API".to_owned(), Protocol::default(), vhost.name());
        Ok(Client::new(broker.clone(), user.clone(), vhost, access, Arc::new(info)))
    }
}
