//! Runs operators' commands on the node that has what they need: the leader of a queue, or the node of a client.
//!
//! The operator's node checks permissions and emits events, and the other node trusts it. Requests and answers are
//! JSON, and `relayed.rs` serves them. A node leaves a command that it does not know unanswered, so a command whose
//! fields change needs a new name.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::admin::queues::on_leader::{ELECTION_TIME, PAUSE, out_of_reach};
use crate::admin::{AdminError, Result, find_vhost};
use crate::broker::Broker;
use crate::queue::handle::QueueHandle;
use crate::vhost::VirtualHost;

/// A command for the leader of a queue.
pub(super) trait QueueCommand: Serialize + DeserializeOwned {
    /// Its name between nodes.
    const NAME: &str;
    /// Whether it may be sent again when its answer was lost.
    const IS_REPEATABLE: bool = true;
    type Output: Serialize + DeserializeOwned;

    /// The queue that it is for.
    fn find(vhost: &VirtualHost, name: &str) -> Option<Arc<QueueHandle>> {
        vhost.find_queue(name)
    }

    fn run(&self, broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Self::Output>;
}

/// A question that any node answers for itself.
pub(super) trait NodeQuery: Serialize + DeserializeOwned {
    /// Its name between nodes.
    const NAME: &str;
    type Row: Serialize + DeserializeOwned;

    fn run(&self, broker: &Broker) -> Result<Vec<Self::Row>>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Request<'a, A> {
    pub(super) name: &'a str,
    /// The virtual host and the queue of a [`QueueCommand`].
    pub(super) queue: Option<(String, String)>,
    pub(super) arguments: A,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer<T> {
    Done(T),
    /// The node does not lead the queue yet or any more, and has done nothing.
    NotLeader,
    /// As [`AdminError::Blocked`].
    Blocked(String),
    /// Any other error.
    Failed(String),
}

impl Broker {
    /// Runs a command on the leader of a queue, which may be this node. Waits for one election.
    #[inline]
    pub(super) fn on_leader<C: QueueCommand>(
        &self,
        vhost: &str,
        name: &str,
        command: &C,
    ) -> Result<C::Output> {
        let begun = Instant::now();
        loop {
            let host = find_vhost(self.vhosts(), vhost)?;
            let queue = C::find(&host, name).ok_or_else(|| BrokerError::no_queue(vhost, name))?;
            let Some(leader) = self.leader_elsewhere(&host, &queue) else {
                if self.is_opening(&queue) && begun.elapsed() <= ELECTION_TIME {
                    thread::sleep(PAUSE);
                    continue;
                }
                return command.run(self, &host, &queue);
            };
            let target = Some((vhost.to_owned(), name.to_owned()));
            let request = Request { name: C::NAME, queue: target, arguments: command };
            let node = leader.to_string();
            let error = match self.is_online(&leader).then(|| self.relay(&leader, &request)) {
                Some(Some(Answer::Done(output))) => return Ok(output),
                Some(Some(Answer::Blocked(reason))) => return Err(AdminError::Blocked(reason)),
                Some(Some(Answer::Failed(reason))) => return Err(AdminError::OnNode { node, reason }),
                Some(None) if !C::IS_REPEATABLE => return Err(AdminError::NodeSilent(node)),
                Some(None) => AdminError::NodeSilent(node),
                Some(Some(Answer::NotLeader)) | None => out_of_reach(&queue, &leader).into(),
            };
            if queue.definition.group.is_none() || begun.elapsed() > ELECTION_TIME {
                return Err(error);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Asks another node. One that is offline, or too old to know the question, has no rows.
    pub(super) fn query<Q: NodeQuery>(&self, node: &str, query: &Q) -> Result<Vec<Q::Row>> {
        match self.relay(node, &Request { name: Q::NAME, queue: None, arguments: query }) {
            Some(Answer::Done(rows)) => Ok(rows),
            Some(Answer::Failed(reason)) => Err(AdminError::OnNode { node: node.to_owned(), reason }),
            _ => Ok(Vec::new()),
        }
    }

    /// The other node that leads a queue; empty during an election. A build without clusters knows that there is none.
    #[inline]
    pub(super) fn leader_elsewhere(&self, vhost: &VirtualHost, queue: &QueueHandle) -> Option<Name> {
        self.forwarding.get().and_then(|_| vhost.home_elsewhere(queue.id))
    }

    /// The names of the other nodes. A build without clusters knows that there are none.
    #[inline]
    pub(super) fn other_names(&self) -> Vec<Name> {
        let names = |_| self.nodes().others().map(|(_, name)| name.clone()).collect();
        self.forwarding.get().map(names).unwrap_or_default()
    }

    fn relay<T: DeserializeOwned>(&self, node: &str, request: &impl Serialize) -> Option<Answer<T>> {
        let carrier = &self.forwarding.get()?.carrier;
        serde_json::from_slice(&carrier.relay(node, serde_json::to_vec(request).ok()?.into())?).ok()
    }
}
