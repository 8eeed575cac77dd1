//! Publishes messages that a node with version 8 of the links forwards, into the queues of this one.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use posthouse_model::errors::BrokerError;
use posthouse_model::message::props::HeaderView;
use posthouse_model::sync::{Mutex, RwLock};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::handle::QueueHandle;
use tracing::warn;

use crate::actions::messages::send::Sender;
use crate::actions::operator;
use crate::broker::Broker;
use crate::cluster::protocol_8::forwarding::{self, Arrived, ArrivedMessage};
use crate::cluster::shared::listeners;
use crate::publish::publishing::{Destination, Message, Publishing};
use crate::session::client::Client;

/// A batch's number and the response to it.
type Answered = (u64, Bytes);

/// The batches that have arrived from other nodes.
#[derive(Default)]
pub struct Arrivals {
    /// The last batch of each node.
    last: Mutex<HashMap<u64, Arc<Mutex<Answered>>>>,
    /// Read-locked while a batch is being processed.
    ended: RwLock<bool>,
}

impl Arrivals {
    /// Processes a batch from another node, which sends one at a time and retries it until it gets the response.
    /// Returns once the messages are enqueued, and on disk if their queues require that; `None` if the batch has an
    /// unknown format or this node is stopping.
    pub fn take(&self, broker: &Arc<Broker>, node: u64, batch: Bytes) -> Option<Bytes> {
        let ended = self.ended.read();
        if *ended {
            return None;
        }
        let (number, queues) = forwarding::decode(batch)?;
        let last = self.last.lock().entry(node).or_default().clone();
        // Held throughout: a retried batch waits for the first attempt.
        let mut last = last.lock();
        if last.0 == number {
            return Some(last.1.clone());
        }
        let mut answer = BytesMut::new();
        for arrived in queues {
            answer.put_u32_le(publish(broker, &arrived));
        }
        let answer = answer.freeze();
        *last = (number, answer.clone());
        Some(answer)
    }

    /// Stops accepting batches and waits until those in progress are enqueued: a stopped broker confirms nothing.
    pub fn end(&self) {
        *self.ended.write() = true;
    }
}

/// Returns how many messages need not be resent.
fn publish(broker: &Arc<Broker>, Arrived { vhost, queue, messages }: &Arrived) -> u32 {
    let all = messages.len() as u32;
    if broker.listens_by(queue) {
        operator(broker, vhost).iter().for_each(|client| spread(client, messages));
        return all;
    }
    let found = operator(broker, vhost).ok().and_then(|client| {
        let queue = client.vhost.find_queue(queue)?;
        Some((client, queue))
    });
    // Messages for a deleted queue are dropped.
    let Some((client, queue)) = found else { return all };
    if queue.definition.group.is_some() {
        // The queue was converted. The other node moves its messages there, after those of this one.
        return 0;
    }
    let refuses = queue.lock().machine.settings().refuses();
    let mut sender = Sender::new(client);
    // The sending node discards the messages that are reported as accepted.
    sender.is_patient = true;
    if !refuses {
        let done = messages.iter().map_while(|message| sender.forward(&queue, message)).count() as u32;
        sender.confirm(&mut None);
        return done;
    }
    // One by one, to find the first that exceeds the capacity.
    for (done, message) in (0..).zip(messages) {
        let mut refused = None;
        if sender.forward(&queue, message).is_some() {
            sender.confirm(&mut refused);
        }
        if refused.is_some() || sender.alarm().is_some() {
            return done;
        }
    }
    all
}

/// Publishes messages to the queues that only this node has.
fn spread(client: &Client, messages: &[ArrivedMessage]) {
    let mut publishing = Publishing::new(client);
    publishing.begin_batch(client, now_ms());
    for ArrivedMessage { exchange, routing_key, header, body, .. } in messages {
        let Ok(header) = HeaderView::parse(header) else { continue };
        let queues = listeners::own_queues(&client.vhost, exchange, routing_key, Some(header));
        let named = Destination { exchange, routing_key, mandatory: false };
        // A queue may have been deleted, and with it its messages.
        let _ = publishing.publish_into_all(client, &queues, named, Message { header, body });
    }
    publishing.flush();
}

impl Sender {
    /// Publishes a message to a queue; `None` when publishers are blocked.
    fn forward(&mut self, queue: &QueueHandle, message: &ArrivedMessage) -> Option<()> {
        if self.alarm().is_some() {
            return None;
        }
        let Self { client, publishing, sent, .. } = self;
        if *sent == 0 {
            publishing.begin_batch(client, now_ms());
        }
        let ArrivedMessage { exchange, routing_key, header, body, flags } = message;
        let named = Destination { exchange, routing_key, mandatory: false };
        let put = HeaderView::parse(header).map_err(|problem| problem.to_string()).and_then(|header| {
            let message = Message { header, body };
            let put = publishing.publish_numbered_into(client, queue, named, message, *sent, *flags);
            put.map_err(|refused: BrokerError| refused.to_string())
        });
        match put {
            Ok(()) => *sent += 1,
            // The node it was published on accepted it.
            Err(problem) => {
                warn!(queue = %queue.definition.name, problem, "dropped a message forwarded by another node")
            }
        }
        Some(())
    }
}
