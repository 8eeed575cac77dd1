//! Operators' actions on what each node has for itself: its connections, and its switches for tracing.

use std::sync::Arc;

use posthouse_auth::providers::Backend;
use posthouse_model::errors::BrokerError;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::{Inquiry, check_confirmed};
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::info::ConnectionInfo;
use serde::{Deserialize, Serialize};

use crate::{AdminError, Result, check_vhost, find_vhost};

/// Selects connections.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionFilter {
    /// All connections.
    All,
    /// The one with this name or `pid`.
    Named(String),
    /// Those of all users with this name.
    OfUser(String),
    /// Those of the user of one backend.
    OfUserIn(String, Backend),
    /// Those to a virtual host.
    InVhost(String),
}

impl ConnectionFilter {
    pub(crate) fn matches(&self, info: &ConnectionInfo) -> bool {
        match self {
            Self::All => true,
            Self::Named(name) => info.name == *name || name.parse() == Ok(info.id),
            Self::OfUser(user) => info.user == *user,
            Self::OfUserIn(user, backend) => info.is_of(user, *backend),
            Self::InVhost(vhost) => info.vhost == *vhost,
        }
    }
}

/// Closes connections on all nodes, and sends the reason to their clients. Returns their number.
///
/// # Errors
/// The named connection or virtual host does not exist, or a node that may have such connections is silent.
pub fn close_connections(broker: &Broker, which: ConnectionFilter, reason: &str) -> Result<usize> {
    if let ConnectionFilter::InVhost(vhost) = &which {
        check_vhost(broker.vhosts(), vhost)?;
    }
    let action = NodeAction::Close { which: which.clone(), reason: reason.to_owned() };
    match (action.run_on_all(broker)?, which) {
        (0, ConnectionFilter::Named(name)) => Err(AdminError::NoSuchConnection(name)),
        (closed, _) => Ok(closed),
    }
}

/// Starts or stops the firehose of a virtual host on all nodes: copies of published and delivered messages go to
/// `amq.rabbitmq.trace`. It is off again on a node that restarts.
///
/// # Errors
/// The virtual host does not exist, or a node is silent.
pub fn set_tracing(broker: &Broker, vhost: &str, on: bool) -> Result<()> {
    NodeAction::TraceVhost { vhost: vhost.to_owned(), on }.run_on_all(broker).map(drop)
}

/// Logs the packets of an MQTT client for some time, on whichever node it connects to.
pub fn trace_mqtt_client(broker: &Broker, client_id: String, seconds: u32) -> Result<()> {
    NodeAction::TraceMqttClient { client_id, seconds }.run_on_all(broker).map(drop)
}

/// One node's part of an action. Its result is the number of closed connections.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum NodeAction {
    Close { which: ConnectionFilter, reason: String },
    TraceVhost { vhost: String, on: bool },
    TraceMqttClient { client_id: String, seconds: u32 },
}

impl Command for NodeAction {
    const NAME: &str = "node_action";
    type Output = usize;
}

impl NodeAction {
    fn run_on_all(&self, broker: &Broker) -> Result<usize> {
        let own = self.run(broker)?;
        let answers = Inquiry::of_others(broker, self).answers();
        let closed = own + answers.iter().map(|(_, closed)| closed).sum::<usize>();
        let is_found = closed > 0 && matches!(self, Self::Close { which: ConnectionFilter::Named(_), .. });
        if !is_found {
            check_confirmed(broker, &answers)?;
        }
        Ok(closed)
    }

    fn run(&self, broker: &Broker) -> Result<usize> {
        match self {
            Self::Close { which, reason } => {
                let why = BrokerError::ClosedByOperator(reason.clone());
                return Ok(broker.connections().close(|info| which.matches(info), &why));
            }
            Self::TraceVhost { vhost, on } => find_vhost(broker.vhosts(), vhost)?.set_traced(*on),
            Self::TraceMqttClient { client_id, seconds } => {
                broker.connections().trace_client(client_id, now_ms() + u64::from(*seconds) * 1_000);
            }
        }
        Ok(0)
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: NodeAction| command.run(broker));
}
