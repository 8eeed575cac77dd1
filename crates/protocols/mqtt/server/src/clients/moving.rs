//! Replicates a persistent session that only this node has, when its client connects to another one. Such a session is
//! from before the cluster, or its queues were imported or declared under RabbitMQ's names.
//!
//! The former queues go last, so a crash loses nothing. Messages that are published meanwhile may come twice.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::HeaderView;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::declare::{DeleteIf, QueueDeclaration};
use posthouse_node::mqtt::subscriptions;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::session::client::Client;
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::{SHARED, of_cluster, queue_name};
use posthouse_vhosts::vhost::VirtualHost;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tracing::warn;

use crate::clients::ClientKey;
use crate::own_queue;
use crate::shared::Mqtt;

/// How long the copies may wait for a leader. Clients that connect to this node may wait as long.
const COMMIT_TIME: Duration = Duration::from_secs(10);

const UNUSED: DeleteIf = DeleteIf { unused: true, empty: false };

impl Mqtt {
    /// Replicates the node-local session of a client, if it has one, or deletes it for a clean start. Blocks.
    pub(super) fn move_session(&self, (vhost, client_id): &ClientKey, is_clean: bool) {
        let Ok(vhost) = self.broker.vhost(vhost) else { return };
        let find =
            |index| vhost.find_queue(&queue_name(client_id, index)).filter(|queue| queue.definition.durable);
        if find(1).is_none() {
            return;
        }
        let _moving = self.clients.moving.lock();
        let queues = [0, 1, 2].map(find);
        if queues.iter().flatten().any(|queue| !queue.lock().machine.consumers().is_empty()) {
            return;
        }
        let client = Client::operator(self.broker.clone(), vhost.clone());
        if !is_clean && let Err(problem) = replicate(&client, &queues) {
            return warn!(client_id = &**client_id, %problem, "session stays on this node, and is not resumed");
        }
        for queue in queues.iter().flatten() {
            // A queue that is in use again stays.
            let _ = self.broker.remove_queue(&vhost, queue, UNUSED);
        }
    }
}

fn replicate(client: &Client, queues: &[Option<Arc<QueueHandle>>; 3]) -> Result<(), Box<dyn Error>> {
    let (broker, vhost) = (client.broker.clone(), client.vhost.clone());
    let [subscribed @ .., marks] = queues;
    if marks.as_deref().is_some_and(has_messages)
        || subscribed.iter().flatten().any(|queue| must_stay(&vhost, queue))
    {
        return Err("it has a shared subscription, or may have messages with QoS 2 in flight".into());
    }
    for former in subscribed.iter().flatten() {
        let declaration = declaration_for(former);
        if vhost.find_queue(&declaration.name).is_none() {
            broker.declare_queue(&vhost, declaration, 0)?;
        }
    }
    // Another node may have had a part of the session, and have declared the queues first.
    broker.store().meta().flush()?;
    let mut moves = Vec::new();
    for former in subscribed.iter().flatten() {
        let queue =
            vhost.find_queue(&of_cluster(former.definition.name.to_string())).ok_or("it was deleted")?;
        let [from, to] = [former, &queue].map(|queue| DestinationName::Queue(queue.definition.name.clone()));
        for binding in vhost.with_topology(|topology| topology.bindings_to(&from)) {
            vhost.bind(broker.store(), BindingRecord { destination: to.clone(), ..binding })?;
        }
        moves.push((former, queue));
    }
    broker.store().meta().flush()?;
    // Messages that were routed before the new bindings reach only the former queues.
    if !broker.await_forwarded(&vhost) {
        return Err("another node still has messages for it".into());
    }
    moves.iter().try_for_each(|(former, queue)| copy(client, former, queue))
}

fn has_messages(queue: &QueueHandle) -> bool {
    queue.lock().machine.ready() > 0
}

/// Packet identifiers follow from the numbers of messages in their queue, and the queue of a group has other members.
fn must_stay(vhost: &VirtualHost, queue: &QueueHandle) -> bool {
    subscriptions::of_queue(vhost, queue)
        .any(|row| row.filter.starts_with(SHARED) || row.qos == 2 && has_messages(queue))
}

/// The session sets its limits when it resumes.
fn declaration_for(former: &QueueHandle) -> QueueDeclaration {
    let mut arguments = vec![
        (QUEUE_TYPE.to_owned(), FieldValue::string(QueueKind::Quorum.name())),
        ("x-delivery-limit".to_owned(), FieldValue::I64(-1)),
    ];
    arguments.extend(former.lock().setup.arguments.0.iter().find(|(name, _)| name == "x-expires").cloned());
    let name = of_cluster(former.definition.name.to_string());
    QueueDeclaration { name, durable: true, arguments: FieldTable(arguments), ..QueueDeclaration::default() }
}

/// Copies all messages, and waits until they are safe.
fn copy(client: &Client, from: &QueueHandle, to: &QueueHandle) -> Result<(), Box<dyn Error>> {
    let (mut publishing, mut stored) = (Publishing::new(client), Ok(()));
    own_queue::read_all(&client.broker, from, &mut |_, record| {
        let (exchange, key) = record.exchange_and_key();
        let [exchange, routing_key] = [exchange, key].map(|name| str::from_utf8(name).unwrap_or_default());
        if stored.is_ok()
            && let Ok(header) = HeaderView::parse(record.header())
        {
            publishing.begin_batch(client, record.received_ms());
            let named = Destination { exchange, routing_key, mandatory: false };
            stored = publishing.store_into(client, to, named, Message { header, body: record.body() });
        }
    })?;
    publishing.flush();
    publishing.end_batch();
    Handle::current()
        .block_on(timeout(COMMIT_TIME, client.broker.until_passed(client.waker(), publishing.needs())))?;
    if !client.passed_and_refused().1.is_empty() {
        return Err("the replicated queue has refused some of its messages".into());
    }
    Ok(stored?)
}
