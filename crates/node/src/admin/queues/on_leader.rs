//! Changes queues that other nodes lead: only the leader knows all messages and consumers.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::admin::mqtt::sessions;
use crate::admin::queues::{replicate, tracking};
use crate::admin::{AdminError, cluster};
use crate::broker::Broker;
use crate::broker::declare::{Declared, DeleteIf};
use crate::cluster::nodes::About;
use crate::cluster::shared::conversions::Stored;
use crate::queue::handle::QueueHandle;
use crate::queue::operations;
use crate::vhost::VirtualHost;

/// How long the nodes may take to agree on a new leader.
pub(in crate::admin) const ELECTION_TIME: Duration = Duration::from_secs(10);

/// The pause before other nodes are asked again.
pub(in crate::admin) const PAUSE: Duration = Duration::from_millis(50);

/// The result of a command sent to a queue's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// The command succeeded; with the number of messages removed, or of offsets removed for a name.
    Messages(u64),
    /// The queue has consumers.
    InUse,
    /// The queue has messages.
    NotEmpty,
    /// Another queue has its name. Only for requests with an id.
    Replaced,
}

impl Broker {
    /// Executes a command that another node sends on behalf of its authorized clients; `None` if the request is only a
    /// query.
    pub fn execute_command(&self, about: &About) -> Option<Value> {
        let outcome = match about {
            About::Purge { vhost, queue, id: Some(id) }
            | About::Delete { vhost, queue, id: Some(id), .. }
                if self.is_replaced(vhost, queue, QueueId(*id))? =>
            {
                return serde_json::to_value(Outcome::Replaced).ok();
            }
            About::Purge { vhost, queue, .. } => {
                let queue = self.vhost(vhost).ok()?.find_queue(queue)?;
                self.as_leader(&queue, || operations::purge(self.services(), &queue))?
            }
            About::Delete { vhost, queue, unused, empty, .. } => {
                let (vhost, when) = (self.vhost(vhost).ok()?, DeleteIf { unused: *unused, empty: *empty });
                // The other node may know a declaration that this one does not.
                let found = self.find_in_cluster(|| vhost.find_queue(queue)).ok()?;
                if found.is_some_and(|queue| self.is_opening(&queue)) {
                    return None;
                }
                let deleted = self.delete_queue(&vhost, queue, when, None);
                if deleted.is_ok() {
                    // The client may next declare a queue of the same name, which must be ordered after the deletion.
                    self.store().meta().flush().ok()?;
                }
                deleted
            }
            About::ForgetOffset { vhost, queue, reference } => {
                let vhost = self.vhost(vhost).ok()?;
                let queue = vhost.find_queue(queue)?;
                vhost.check_is_here(&queue).ok()?;
                let forget = || tracking::forget_own_offset(self.services(), &queue, reference);
                Ok(self.as_leader(&queue, forget)?.ok()?.into())
            }
            About::Counts { vhost, queue } => {
                let vhost = self.vhost(vhost).ok()?;
                let queue = vhost.find_queue(queue).filter(|queue| vhost.check_is_here(queue).is_ok());
                let queue = queue.filter(|queue| !self.is_opening(queue))?;
                let Declared { messages, consumers, .. } = Declared::of(queue);
                return Some(json!([messages, consumers]));
            }
            About::TakeMqttClients { clients, to } => {
                self.give_up_mqtt_clients(clients, to);
                return Some(Value::Bool(true));
            }
            About::MqttSessions { vhost, client } => {
                return serde_json::to_value(
                    sessions::own_reports(self.vhosts(), self.connections(), vhost, client).ok()?,
                )
                .ok();
            }
            About::Converted { vhost, queue } => {
                return Some(replicate::has_converted(self, vhost, queue).into());
            }
            About::Replicas => return serde_json::to_value(cluster::own_replicas(self)).ok(),
            About::Rebalance => return Some(cluster::rebalance_here(self.services()).into()),
            About::Lead { group, node } => {
                return Some(cluster::let_lead(self.services(), *group, node).into());
            }
            _ => return None,
        };
        let outcome = match outcome {
            Ok(messages) => Outcome::Messages(messages),
            Err(BrokerError::InUse(_)) => Outcome::InUse,
            Err(BrokerError::NotEmpty(_)) => Outcome::NotEmpty,
            // This node does not lead the queue any more.
            Err(_) => return None,
        };
        serde_json::to_value(outcome).ok()
    }

    /// Changes a queue of this node. If it is replicated, returns once a majority has the change; `None` if this node
    /// does not lead it, or has lost the lead meanwhile, so that the change may be lost.
    fn as_leader<T>(&self, queue: &QueueHandle, change: impl FnOnce() -> T) -> Option<T> {
        let Some(group) = self.replicated_shard_of(queue).and(queue.definition.group) else {
            return Some(change());
        };
        let leadership = || self.services().groups()?.leadership(group);
        let before = leadership().filter(|_| !self.is_opening(queue))?;
        let changed = change();
        self.services().sync().ok()?;
        (leadership() == Some(before)).then_some(changed)
    }

    /// Whether only this node can decide on a queue.
    fn decides_alone(&self, vhost: &VirtualHost, queue: &QueueHandle) -> bool {
        vhost.home_elsewhere(queue.id).is_none() && self.replicated_shard_of(queue).is_none()
    }

    /// The id by which all nodes know a queue, if its declaration is decided.
    fn shared_id(&self, vhost: &str, name: &str) -> Option<u64> {
        self.shared_definitions()?.queue(vhost, name).map(|(id, ..)| id.0)
    }

    /// Whether a name is that of another queue than the one with this id, or its successor. `None` without a majority.
    fn is_replaced(&self, vhost: &str, name: &str, meant: QueueId) -> Option<bool> {
        let definitions = self.shared_definitions()?;
        let is_meant = |(id, definition, _): &Stored| {
            let former = || self.conversion_to(*id, definition)?.former();
            *id == meant || former().is_some_and(|(id, ..)| id == meant)
        };
        // This node may be the one that is behind.
        let found = self.find_in_cluster(|| definitions.queue(vhost, name).filter(is_meant)).ok()?;
        Some(found.is_none() && definitions.queue(vhost, name).is_some())
    }

    /// Removes the ready messages of a queue, wherever it is led. Returns their number.
    pub(crate) fn purge(&self, vhost: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<u64, BrokerError> {
        if queue.is_stream || self.decides_alone(vhost, queue) {
            return operations::purge(self.services(), queue);
        }
        let (vhost, name) = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
        let id = self.shared_id(&vhost, &name);
        self.order(queue, &About::Purge { vhost, queue: name, id })
    }

    /// Deletes a queue on its leader. Returns the number of its messages.
    pub(crate) fn delete_there(
        &self,
        queue: &Arc<QueueHandle>,
        DeleteIf { unused, empty }: DeleteIf,
    ) -> Result<u64, BrokerError> {
        let (vhost, name) = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
        let id = self.shared_id(&vhost, &name);
        let messages = self.order(queue, &About::Delete { vhost, queue: name, id, unused, empty })?;
        // Otherwise this node would learn of the deletion later, and mistake the next declaration for a redeclaration.
        tokio::task::block_in_place(|| self.adopt_deletion(queue));
        Ok(messages)
    }

    /// Removes the offset that a stream has stored for a name, wherever it is led. Returns whether there was one.
    ///
    /// # Errors
    /// No node leads the stream, or the log stopped.
    pub(super) fn forget_offset(
        &self,
        vhost: &VirtualHost,
        queue: &Arc<QueueHandle>,
        reference: &str,
    ) -> Result<bool, AdminError> {
        if self.decides_alone(vhost, queue) {
            return Ok(tracking::forget_own_offset(self.services(), queue, reference)?);
        }
        let (host, name) = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
        let order = About::ForgetOffset { vhost: host, queue: name, reference: reference.to_owned() };
        Ok(self.order(queue, &order)? > 0)
    }

    fn order(&self, queue: &QueueHandle, order: &About) -> Result<u64, BrokerError> {
        let resource = Resource::queue(&queue.definition.vhost, &queue.definition.name);
        match self.ask_leader(queue, order, ELECTION_TIME)? {
            Outcome::Messages(messages) => Ok(messages),
            Outcome::InUse => Err(BrokerError::InUse(resource.into())),
            Outcome::NotEmpty => Err(BrokerError::NotEmpty(resource.into())),
            Outcome::Replaced => {
                let why = "the queue was declared again while this node was behind: repeat the request";
                Err(BrokerError::ClosedByOperator(why.to_owned()))
            }
        }
    }

    /// Sends a request to a queue's leader. For a replicated queue, retries until `patience` is over.
    pub(super) fn ask_leader<T: DeserializeOwned>(
        &self,
        queue: &QueueHandle,
        order: &About,
        patience: Duration,
    ) -> Result<T, BrokerError> {
        if self.shards.get().is_none() {
            // Nothing below is linked into a build without clusters.
            return Err(out_of_reach(queue, ""));
        }
        let begun = Instant::now();
        // A deletion still needs its answer.
        let is_moot = |vhost: &VirtualHost| {
            !matches!(order, About::Delete { .. }) && vhost.find_queue(&queue.definition.name).is_none()
        };
        loop {
            let vhost = self.vhost(&queue.definition.vhost)?;
            let leader =
                vhost.home_elsewhere(queue.id).unwrap_or_else(|| Name::truncated(&self.settings().node_name));
            // Waiting for the response blocks, so the other sessions of this thread move to other threads.
            let answer = tokio::task::block_in_place(|| match *leader == *self.settings().node_name {
                true => self.execute_command(order),
                false => self.ask_node(&leader, order),
            });
            match answer.and_then(|answer| serde_json::from_value(answer).ok()) {
                Some(answer) => return Ok(answer),
                None if self.replicated_shard_of(queue).is_none()
                    || is_moot(&vhost)
                    || begun.elapsed() > patience =>
                {
                    return Err(out_of_reach(queue, &leader));
                }
                None => tokio::task::block_in_place(|| thread::sleep(PAUSE)),
            }
        }
    }
}

/// Returns the error for a queue whose last known leader does not serve it.
pub(in crate::admin) fn out_of_reach(queue: &QueueHandle, leader: &str) -> BrokerError {
    let definition = &queue.definition;
    let resource = Resource::queue(&definition.vhost, &definition.name).into();
    match definition.group {
        _ if queue.lock().deleted => BrokerError::NotFound(resource),
        // The node may run, and only have lost its lead.
        Some(_) => BrokerError::QueueLeaderless(resource),
        None => BrokerError::QueueNodeDown {
            queue: resource,
            node: leader.to_owned(),
            durable: definition.durable,
        },
    }
}
