//! Counts, purges and deletes queues through their leaders: only a leader knows all messages and consumers.
//!
//! A session's messages and acknowledgements take other ways to the leader than commands do. So a command is sent
//! only when they have arrived, and the client sees the order of a standalone broker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::name::Name;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::time::{sleep, timeout_at};

use crate::actions::AdminError;
use crate::broker::Broker;
use crate::broker::declare::{Declared, DeleteIf};
use crate::cluster::queues::as_leader::{
    Count, Delete, ForgetOffset, Outcome, Purge, Target, forget_own_offset,
};
use crate::cluster::requests::BACKOFF;
use crate::cluster::requests::format::{Output, Request, decode};
use crate::cluster::requests::relay::{CallResult, Command, LeaderCall, Reply, out_of_reach, request};
use crate::session::client::Client;

/// How long a client waits for a leader to count, since counts are only informative.
const COUNT_TIME: Duration = Duration::from_secs(3);

/// The number of messages that a command has removed.
pub(crate) type Removed = Reply<Result<u64, BrokerError>>;

impl Broker {
    /// Removes the ready messages of a queue, wherever it is led, after what `client` has done so far.
    pub(crate) fn purge(
        &self,
        vhost: &VirtualHost,
        queue: &Arc<QueueHandle>,
        client: Option<&Client>,
    ) -> Removed {
        match leader_call(self, vhost, queue).filter(|_| !queue.is_stream) {
            Some(call) => change(call, &Purge(target(self, queue)), client),
            None => Reply::ready(operations::purge(self.services(), queue)),
        }
    }

    /// Counts the consumers of a queue, wherever it is led. Blocks, and returns `None` if its leader does not answer.
    pub(crate) fn count_consumers(&self, queue: &Arc<QueueHandle>) -> Option<usize> {
        let call = LeaderCall::new(self.requests.get()?, &self.vhost(&queue.definition.vhost).ok()?, queue);
        let counts = send(LeaderCall { deadline: Instant::now(), ..call }, &Count(target(self, queue)), None);
        counts.wait().ok()?.map(|(_, consumers)| consumers)
    }

    /// Deletes a queue, wherever it is led, after what `client` has done so far.
    pub(crate) fn delete_on_leader(
        &self,
        vhost: &VirtualHost,
        queue: &Arc<QueueHandle>,
        when: DeleteIf,
        client: Option<&Client>,
    ) -> Removed {
        if self.deletes_without_database(queue, when) {
            let removed = self.remove_queue(vhost, queue, when);
            self.cancel_stranded_consumers();
            return Reply::ready(removed);
        }
        // Whether a queue of this node is empty depends on the buffers of the others.
        let needs_others = when.empty
            && self.is_in_cluster()
            && self.stores(&queue.definition)
            && queue.definition.owner.is_none();
        let call_here =
            || Some(LeaderCall::new(self.requests.get()?, &self.vhost(vhost.name()).ok()?, queue));
        let Some(call) = leader_call(self, vhost, queue).or_else(|| needs_others.then(call_here)?) else {
            return Reply::ready(self.remove_queue(vhost, queue, when));
        };
        let (DeleteIf { unused, empty }, user) = (when, events::actor().map(|user| user.to_string()));
        let deleted = change(call, &Delete { target: target(self, queue), unused, empty, user }, client);
        let adoption = self.adopt_deletion(queue);
        Reply::new(async move {
            let messages = deleted.await?;
            // Otherwise this node could mistake the next declaration for a redeclaration.
            adoption.await;
            Ok(messages)
        })
    }
}

/// Prepares a call to a queue's leader, unless sessions of this node use the queue directly.
#[inline]
fn leader_call(broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) -> Option<LeaderCall> {
    let requests = broker.requests.get()?;
    if broker.shards.get()?.of(queue).is_none() && broker.serves(vhost, queue) {
        return None;
    }
    Some(LeaderCall::new(requests, &broker.vhost(vhost.name()).ok()?, queue))
}

impl Broker {
    /// Whether the nodes have yet to agree on a queue. Until then the others would take it for a deleted one, and drop
    /// its messages.
    pub(crate) fn is_being_declared(&self, queue: &QueueHandle) -> bool {
        !self.store().is_committed(queue.defined_at())
    }
}

fn target(broker: &Broker, queue: &QueueHandle) -> Target {
    let (vhost, name) = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
    let definitions = broker.shared_definitions().filter(|_| !broker.is_being_declared(queue));
    let id = definitions.and_then(|definitions| definitions.queue(&vhost, &name)).map(|(id, ..)| id.0);
    Target { vhost, queue: name, id }
}

/// Removes the offset that a stream has stored for a name, wherever it is led. Returns whether there was one.
///
/// # Errors
/// No node leads the stream, or the log stopped.
pub fn forget_offset(
    broker: &Broker,
    vhost: &VirtualHost,
    queue: &Arc<QueueHandle>,
    reference: &str,
) -> Result<bool, AdminError> {
    let Some(call) = leader_call(broker, vhost, queue) else {
        return Ok(forget_own_offset(broker.services(), queue, reference)?);
    };
    let command = ForgetOffset { target: target(broker, queue), reference: reference.to_owned() };
    Ok(change(call, &command, None).wait()? > 0)
}

impl Client {
    /// Asks a queue's leader for its ready messages and its consumers. The declared counts hold if the queue is new, or
    /// this node's own and not replicated.
    #[inline]
    pub(crate) fn recount(&self, declared: &Declared) -> Reply<Result<(u64, usize), BrokerError>> {
        let (broker, queue) = (&self.broker, &declared.queue);
        let Some(call) = leader_call(broker, &self.vhost, queue).filter(|_| !broker.is_being_declared(queue))
        else {
            return Reply::ready(Ok((declared.messages, declared.consumers)));
        };
        let is_hopeless = queue.definition.group.is_some() && !broker.can_elect(queue);
        let deadline = Instant::now() + if is_hopeless { Duration::ZERO } else { COUNT_TIME };
        let gone = BrokerError::no_queue(&queue.definition.vhost, &queue.definition.name);
        send(LeaderCall { deadline, ..call }, &Count(target(broker, queue)), Some(self))
            .map(|counts| counts?.ok_or(gone))
    }

    /// Waits until a queue's leader has the queue, and what this client has published and settled. Gives up at once
    /// if the queue's only node is down.
    fn until_arrived(&self, queue: &Arc<QueueHandle>) -> impl Future<Output = ()> + use<> {
        let (broker, session, queue) = (self.broker.clone(), self.waker().clone(), queue.clone());
        async move {
            let Some(shard) = broker.shards.get().and_then(|shards| shards.of(&queue)) else { return };
            broker
                .until_passed(&Arc::default(), Positions { meta: queue.defined_at(), ..Positions::default() })
                .await;
            let mut backoff = BACKOFF;
            while !shard.reaches_leader() {
                if queue.definition.group.is_none() {
                    return;
                }
                sleep(backoff.next_pause()).await;
            }
            if session.has_open_batches() {
                let group = queue.definition.group;
                session.handed().until_answered(|batch| batch.group.is_none() || batch.group == group).await;
            }
            shard.until_handled().await;
        }
    }
}

fn send<C: Command>(
    call: LeaderCall,
    command: &C,
    client: Option<&Client>,
) -> Reply<Result<C::Output, BrokerError>> {
    let queue = call.queue.clone();
    send_request(call, request(command), C::PATIENCE, client)
        .map(move |(leader, result)| decode(result).map_err(|_| out_of_reach(&queue, &leader)))
}

/// The part of [`send`] that is compiled once.
fn send_request(
    call: LeaderCall,
    request: CallResult<Request>,
    patience: Duration,
    client: Option<&Client>,
) -> Reply<(Name, CallResult<Output>)> {
    let earlier = client.map(|client| client.until_arrived(&call.queue));
    call.requests.clone().begin(async move {
        if let Some(earlier) = earlier {
            // The leader is still asked once: the client's messages may be waiting for another queue.
            let _ = timeout_at(call.deadline.into(), earlier).await;
        }
        call.send(request, patience).await
    })
}

fn change(call: LeaderCall, command: &impl Command<Output = Outcome>, client: Option<&Client>) -> Removed {
    let queue = call.queue.clone();
    send(LeaderCall { is_destructive: true, ..call }, command, client).map(move |outcome| {
        outcome?.removed_from(Resource::queue(&queue.definition.vhost, &queue.definition.name))
    })
}

impl Outcome {
    /// The number of messages that were removed from a queue, or the error for its client.
    pub(super) fn removed_from(self, resource: Resource<'_>) -> Result<u64, BrokerError> {
        match self {
            Self::Messages(messages) => Ok(messages),
            Self::InUse => Err(BrokerError::InUse(resource.into())),
            Self::NotEmpty => Err(BrokerError::NotEmpty(resource.into())),
            Self::Replaced => {
                let why = "the queue was declared again while this node was behind: repeat the request";
                Err(BrokerError::ClosedByOperator(why.to_owned()))
            }
        }
    }
}
