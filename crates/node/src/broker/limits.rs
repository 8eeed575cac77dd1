//! Limits of the broker as a whole. They refuse new objects, and never remove one.
//!
//! Except for connections, a check reserves nothing, so simultaneous requests can exceed a limit slightly. Imports are
//! not checked, because a broker that has started with its definitions once must start with them again.

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::queue_kind::QueueKind;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;
use crate::broker::declare::{QueueDeclaration, with_default_type};

/// The section `[limits]` of the settings. `None` allows any number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// Virtual hosts of the cluster.
    pub vhosts: Option<u32>,
    /// Queues and streams of all virtual hosts.
    pub queues: Option<u32>,
    /// The names of the queue types that clients cannot declare.
    pub disabled_queue_types: Vec<&'static str>,
    /// Exchanges of all virtual hosts, including the predeclared ones.
    pub exchanges: Option<u32>,
    /// AMQP 0-9-1 channels and AMQP 1.0 sessions of this node.
    pub channels: Option<u32>,
    /// MQTT connections of this node.
    pub mqtt_connections: Option<u32>,
    /// STOMP connections of this node.
    pub stomp_connections: Option<u32>,
    /// OpenWire connections of this node.
    pub openwire_connections: Option<u32>,
    /// Stream protocol connections of this node.
    pub stream_connections: Option<u32>,
    /// Whether the watermark limits definitions too, and idle publishers age out.
    pub strict: bool,
}

impl Limits {
    /// The memory that definitions may take whatever the watermark is.
    pub(crate) fn declared_bytes_max(&self) -> usize {
        let of_machine =
            posthouse_platform::machine_memory_bytes().and_then(|bytes| usize::try_from(bytes).ok());
        if self.strict { 0 } else { of_machine.unwrap_or(usize::MAX) / 2 }
    }

    /// The limit of connections for a protocol, by its name in metrics.
    pub(crate) fn connections_of(&self, protocol: &str) -> Option<u32> {
        match protocol {
            "mqtt" => self.mqtt_connections,
            "stomp" => self.stomp_connections,
            "openwire" => self.openwire_connections,
            "stream" => self.stream_connections,
            _ => None,
        }
    }
}

impl Broker {
    /// Refuses a new virtual host at the limit.
    pub(crate) fn check_vhost_limit(&self, name: &str) -> Result<(), BrokerError> {
        let Some(limit) = self.settings().defaults.limits.vhosts else { return Ok(()) };
        check("virtual hosts", limit, usize::from(self.vhost(name).is_err()), || self.vhosts().list().len())
    }

    /// Refuses a client's new queue if its type is disabled, or at the limit. The caller holds no virtual host's lock.
    pub(crate) fn check_new_queue(
        &self,
        vhost: &VirtualHost,
        queue: &QueueDeclaration,
    ) -> Result<(), BrokerError> {
        let defaults = &self.settings().defaults;
        if !defaults.limits.disabled_queue_types.is_empty() {
            let typed =
                with_default_type(defaults.queue_type_in(vhost.metadata().default_queue_type), queue.clone());
            let kind = QueueKind::of(&typed.arguments, Resource::queue(vhost.name(), &queue.name))?;
            self.check_queue_type(vhost, &queue.name, kind.name())?;
        }
        if !queue.exclusive {
            vhost.admit_queues(&[&queue.name])?;
        }
        self.check_queue_limit(vhost, &[&queue.name])
    }

    /// Refuses a new queue of a disabled type. The caller holds no virtual host's lock.
    pub fn check_queue_type(&self, vhost: &VirtualHost, name: &str, kind: &str) -> Result<(), BrokerError> {
        if self.settings().defaults.limits.disabled_queue_types.contains(&kind) && is_new(vhost, name) {
            let reason = format!("\"{kind} is among limits.disabled_queue_types\"");
            return Err(BrokerError::invalid_argument(
                QUEUE_TYPE,
                Resource::queue(vhost.name(), name),
                reason,
            ));
        }
        Ok(())
    }

    /// Refuses queues if those that do not exist yet would exceed the limit. The caller holds no virtual host's lock.
    pub fn check_queue_limit(&self, vhost: &VirtualHost, names: &[&str]) -> Result<(), BrokerError> {
        let Some(limit) = self.settings().defaults.limits.queues else { return Ok(()) };
        let added = names.iter().filter(|name| is_new(vhost, name)).count();
        check("queues", limit, added, || self.vhosts().list().iter().map(|it| it.queue_count()).sum())
    }

    /// Refuses a new exchange at the limit. The caller holds no virtual host's lock.
    pub fn check_exchange_limit(&self, vhost: &VirtualHost, name: &str) -> Result<(), BrokerError> {
        vhost.admit_exchange(name)?;
        let Some(limit) = self.settings().defaults.limits.exchanges else { return Ok(()) };
        check("exchanges", limit, usize::from(!vhost.has_exchange(name)), || {
            self.vhosts().list().iter().map(|it| it.with_topology(|topology| topology.exchange_count())).sum()
        })
    }

    /// Checks that this node can have another channel or session.
    ///
    /// # Errors
    /// The limit is reached.
    pub fn check_channel_limit(&self) -> Result<(), BrokerError> {
        let Some(limit) = self.settings().defaults.limits.channels else { return Ok(()) };
        let churn = self.connections().churn();
        check("channels", limit, 1, || churn.channels_opened.saturating_sub(churn.channels_closed) as usize)
    }
}

/// Whether a queue does not exist yet. Those of Kafka's coordinators are never limited.
fn is_new(vhost: &VirtualHost, queue: &str) -> bool {
    vhost.find_queue(queue).is_none() && !QueueRole::of(queue).is_coordinator()
}

fn check(
    objects: &'static str,
    limit: u32,
    added: usize,
    count: impl FnOnce() -> usize,
) -> Result<(), BrokerError> {
    if added > 0 && count() + added > limit as usize {
        return Err(BrokerError::BrokerLimit { objects, limit });
    }
    Ok(())
}
