//! Wills in a cluster: their queue is replicated, so that a surviving node can publish the wills of a failed one.
//!
//! A message holds a will, or is a tombstone if it has no body. Its routing key is the client identifier, and its
//! exchange field names the connection: `run/connection/node`, where the run differs after each start of the node.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_node::broker::Broker;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::session::client::Client;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::vhost::VirtualHost;
use tracing::warn;

use crate::own_queue;

/// The wills of all nodes, by virtual host.
#[derive(Debug)]
pub(crate) struct ClusterWills {
    vhosts: Mutex<HashMap<Name, Known>>,
    /// Differs after each start.
    pub(crate) run: u64,
    /// Set once the replicas have the wills from before this start.
    pub(super) caught_up: OnceLock<()>,
}

/// The will index of one virtual host.
#[derive(Debug, Default)]
pub(crate) struct Known {
    queue: Option<QueueId>,
    /// Whether this node led the queue when it last indexed it.
    leads: bool,
    /// The next message to index.
    next: Option<Seq>,
    /// The last will of each client.
    pub(crate) latest: HashMap<Arc<str>, Latest>,
}

#[derive(Debug)]
pub(crate) struct Latest {
    pub(crate) number: Seq,
    pub(crate) connection: Box<str>,
    /// Whether its client has returned to this node, and its own node has been restarted meanwhile.
    pub(super) is_orphan: bool,
}

impl Latest {
    /// The node of its connection, and the run of that node.
    pub(super) fn origin(&self) -> (&str, Option<u64>) {
        let mut parts = self.connection.splitn(3, '/');
        let run = parts.next().and_then(|run| run.parse().ok());
        (parts.nth(1).unwrap_or_default(), run)
    }
}

impl Default for ClusterWills {
    fn default() -> Self {
        Self { vhosts: Mutex::default(), run: now_ms(), caught_up: OnceLock::new() }
    }
}

impl ClusterWills {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<Name, Known>> {
        self.vhosts.lock()
    }

    /// Names a connection of this node.
    pub(crate) fn connection(&self, client: &Client) -> String {
        format!("{}/{}/{}", self.run, client.info.id, client.broker.settings().node_name)
    }

    /// Whether a will's connection was lost because its node was killed or is unreachable.
    pub(crate) fn is_lost(&self, broker: &Broker, will: &Latest) -> bool {
        let (node, run) = will.origin();
        match *node == *broker.settings().node_name {
            true => run != Some(self.run),
            false => will.is_orphan || !broker.is_online(node),
        }
    }
}

impl Known {
    /// Indexes new messages. The queue's leader removes outdated ones.
    pub(crate) fn follow(&mut self, broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) {
        let leads = vhost.home_elsewhere(queue.id).is_none();
        // A new leader reads all again: its predecessor may have left outdated wills, which would be published later.
        if self.queue != Some(queue.id) || leads && !self.leads {
            *self = Self { queue: Some(queue.id), ..Self::default() };
        }
        self.leads = leads;
        let (mut next, mut outdated) = (self.next, Vec::new());
        let read = own_queue::read_from(broker, queue, self.next, &mut |number, record| {
            if next.is_some_and(|next| number < next) {
                return;
            }
            next = Some(number + 1);
            let (connection, client_id) = record.exchange_and_key();
            let [connection, client_id] = [connection, client_id].map(String::from_utf8_lossy);
            let is_of_connection = |latest: &Latest| *latest.connection == *connection;
            let former = if !record.body().is_empty() {
                let latest = Latest { number, connection: (*connection).into(), is_orphan: false };
                self.latest.insert((*client_id).into(), latest)
            } else {
                outdated.push((number, number));
                let is_over = self.latest.get(&*client_id).is_some_and(is_of_connection);
                if is_over { self.latest.remove(&*client_id) } else { None }
            };
            outdated.extend(former.map(|former| (former.number, former.number)));
        });
        if let Err(problem) = read {
            warn!(vhost = %vhost.name(), %problem, "cannot read some wills");
        }
        self.next = next;
        if !outdated.is_empty() && leads {
            outdated.sort_unstable();
            operations::remove(broker.services(), queue, &outdated);
        }
        self.forget_removed(queue);
    }

    /// Forgets the wills whose tombstones the leader has removed before this node read them.
    fn forget_removed(&mut self, queue: &QueueHandle) {
        let mut state = queue.lock();
        // Tolerating a part bounds the cost for each will.
        let is_due = self.latest.len() - self.latest.len() / 8 > state.machine.ready() as usize;
        if let Some(messages) = state.machine.queue().filter(|_| is_due) {
            self.latest.retain(|_, will| messages.locate(will.number).is_some());
        }
    }
}

/// Cancels a will on all nodes, by storing a tombstone. Returns its session, and the positions at which it is safe.
pub(crate) fn end(
    broker: &Arc<Broker>,
    queue: &QueueHandle,
    client_id: &str,
    connection: &str,
) -> Option<(Arc<SessionWaker>, Positions)> {
    let client = Client::operator(broker.clone(), broker.vhost(&queue.definition.vhost).ok()?);
    let (mut header, mut publishing) = (Vec::new(), Publishing::new(&client));
    Properties { delivery_mode: Some(2), ..Properties::default() }.encode(0, &mut header);
    publishing.begin_batch(&client, now_ms());
    if let Ok(header) = HeaderView::parse(&header) {
        let named = Destination { exchange: connection, routing_key: client_id, mandatory: false };
        // Refused only when the queue is deleted.
        let _ = publishing.store_into(&client, queue, named, Message { header, body: b"" });
    }
    publishing.flush();
    Some((client.waker().clone(), publishing.needs()))
}
