//! Deletes the replicated queue of a shared subscription after its last member. Only their own nodes know the members
//! with non-persistent sessions, so all nodes are asked. If one does not answer, the queue is left to its expiry.
//!
//! A node that has agreed holds new members back for a moment. They would lose their queue, or their first messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::{QUEUE_PREFIX, of_cluster};
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::broker::Broker;
use crate::broker::declare::{DeleteIf, mqtt_groups};
use crate::cluster::requests::BACKOFF;
use crate::cluster::requests::relay::{BRIEF_TIME, Command, Reply};

/// How long a deletion may take, and new members wait for it.
const CLOSING_TIME: Duration = Duration::from_secs(3);

/// Returns whether a node knows no member of the group with this queue.
#[derive(Serialize, Deserialize)]
struct IsGroupEmpty {
    queue: u64,
    /// Whether new members are to wait.
    closes: bool,
}

impl Command for IsGroupEmpty {
    const NAME: &str = "is_mqtt_group_empty";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl IsGroupEmpty {
    fn run(&self, broker: &Broker) -> bool {
        let Some((vhost, queue)) = find(broker, self.queue) else { return true };
        if let Some(shards) = broker.shards.get().filter(|_| self.closes) {
            let mut closing = shards.closing_mqtt_groups.lock();
            closing.retain(|_, since| since.elapsed() < CLOSING_TIME);
            closing.insert(queue.id, Instant::now());
        }
        !vhost.with_topology(|topology| mqtt_groups::has_members(topology, &queue.definition))
    }
}

/// Deletes the queue with this id if its group is empty. A node sends it to itself, for a thread that may block.
#[derive(Serialize, Deserialize)]
struct EndGroup(u64);

impl Command for EndGroup {
    const NAME: &str = "end_mqtt_group";
    const PATIENCE: Duration = CLOSING_TIME;
    type Output = Option<u64>;
}

impl EndGroup {
    fn run(&self, broker: &Broker) -> Option<u64> {
        let (vhost, queue) = find(broker, self.0)?;
        // The others must know that the member has left, and the leader that its consumer has.
        broker.store().meta().flush().ok()?;
        let shard = broker.replicated_shard_of(&queue)?.clone();
        let handled = async move { timeout(BRIEF_TIME, shard.until_handled()).await };
        broker.requests.get()?.begin(handled).wait().ok()?;
        let is_empty = |closes| {
            let question = IsGroupEmpty { queue: self.0, closes };
            let answers = broker.call_others(&question).wait();
            answers == vec![true; broker.other_names().len()] && question.run(broker)
        };
        // The first round keeps a group that has members from being closed.
        if !is_empty(false) || !is_empty(true) || queue.lock().deleted {
            return None;
        }
        broker.delete_on_leader(&vhost, &queue, DeleteIf { unused: true, empty: false }, None).wait().ok()
    }
}

fn find(broker: &Broker, id: u64) -> Option<(Arc<VirtualHost>, Arc<QueueHandle>)> {
    let queue = broker.vhosts().queue_by_id(QueueId(id))?;
    Some((broker.vhost(&queue.definition.vhost).ok()?, queue))
}

fn queue_of(vhost: &VirtualHost, filter: &str) -> Option<Arc<QueueHandle>> {
    vhost.find_queue(&of_cluster(format!("{QUEUE_PREFIX}{filter}")))
}

impl Broker {
    /// Begins to delete the replicated queue of the shared subscription `filter`, unless it has a member. Drops
    /// `waiting` when that is decided.
    #[inline]
    pub fn end_mqtt_group(&self, vhost: &VirtualHost, filter: &str, waiting: impl Send + 'static) {
        let Some(requests) = self.requests.get() else { return };
        let Some(queue) = queue_of(vhost, filter).filter(|queue| self.can_elect(queue)) else { return };
        if !vhost.with_topology(|topology| mqtt_groups::has_members(topology, &queue.definition)) {
            let ended = self.call(requests.own(), &EndGroup(queue.id.0));
            requests.spawn(ended.map(move |_| drop(waiting)));
        }
    }

    /// Returns what a new member must wait for, if the queue of the shared subscription `filter` is being deleted.
    #[inline]
    pub fn closing_mqtt_group(&self, vhost: &VirtualHost, filter: &str) -> Option<Reply<()>> {
        let (shards, queue) = (self.shards.get()?, queue_of(vhost, filter)?);
        let since = *shards.closing_mqtt_groups.lock().get(&queue.id)?;
        Some(self.requests.get()?.begin(async move {
            let mut backoff = BACKOFF;
            let is_over = || since.elapsed() >= CLOSING_TIME || queue.lock().deleted;
            while !is_over() {
                sleep(backoff.next_pause()).await;
            }
        }))
    }
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: IsGroupEmpty| Ok(command.run(broker)));
    broker.serve_command(|broker, command: EndGroup| Ok(command.run(broker)));
}
