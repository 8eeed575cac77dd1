//! Admits users to virtual hosts: the virtual host must exist, no limit of connections be reached, and the user have
//! access.

use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_auth::permissions::Access;
use posthouse_model::errors::BrokerError;
use posthouse_model::limits;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::all::VirtualHosts;

use crate::broker::Broker;
use crate::session::client;
use crate::session::connections::{Connections, Limited, Place};

/// A user who may connect to a virtual host.
#[derive(Debug)]
pub struct Admitted {
    /// The user.
    pub identity: Arc<Identity>,
    /// The virtual host.
    pub vhost: Arc<VirtualHost>,
    /// The user's permissions there; none for the broker itself, which may do everything.
    pub access: Option<Access>,
    /// The connection's place among those of its user and virtual host.
    pub place: Place,
}

/// Admits a user to a virtual host. Limits are checked first and permissions then, as RabbitMQ does.
pub async fn admit(
    broker: &Arc<Broker>,
    vhost: &str,
    identity: Arc<Identity>,
    protocol: &'static str,
) -> Result<Admitted, BrokerError> {
    if broker.connections().is_drained() {
        return Err(BrokerError::Drained);
    }
    let limit = broker.settings().max_connections;
    if broker.connections().count() >= limit as usize {
        return Err(BrokerError::ConnectionLimit(limit));
    }
    let (vhost, authorities) = (broker.vhost(vhost)?, broker.authorities());
    if identity.grant.is_some() {
        Box::pin(authorities.ask_about_vhost(&identity, vhost.name())).await?;
    }
    let limits = authorities.user_limits(&identity.user).unwrap_or_default();
    let (name, user) = (vhost.name(), &identity.user);
    let (vhost_max, user_max) = (vhost.max_connections(), limits::bound(limits.max_connections));
    let of_vhost = vhost_max.map(|max| (Limited::VhostConnections(name.to_string()), max));
    let of_user = user_max.map(|max| (Limited::UserConnections(user.to_string()), max));
    let claimed = broker.claim_within(of_vhost.into_iter().chain(of_user).collect()).await;
    let _claim = claimed.map_err(|(reached, limit)| match reached {
        Limited::VhostConnections(vhost) => {
            BrokerError::VhostConnectionLimit { vhost, user: user.to_string(), limit }
        }
        _ => BrokerError::UserConnectionLimit { user: user.to_string(), limit },
    })?;
    let mut place = broker.connections().take_place((name, vhost_max), (user, user_max))?;
    if let Some(max) = broker.settings().defaults.limits.connections_of(protocol) {
        place.add_protocol(protocol, max)?;
    }
    let access = authorities.access_of(&identity, vhost.name())?;
    Ok(Admitted { identity, vhost, access: Some(access), place })
}

/// Admits an internal client of the broker.
///
/// # Errors
/// There is no such virtual host, or its connection limit is reached.
pub fn admit_itself(
    vhosts: &VirtualHosts,
    connections: &Connections,
    vhost: &str,
) -> Result<Admitted, BrokerError> {
    let vhost = vhosts.get(vhost)?;
    let identity = Arc::new(client::operator());
    let place = connections.take_place((vhost.name(), vhost.max_connections()), (&identity.user, None))?;
    Ok(Admitted { identity, vhost, access: None, place })
}
