//! Operators' actions on messages: publish, take, browse, move, delete, watch, save and load them.

pub mod browse;
pub mod export_lines;
pub mod import_lines;
pub mod into_queue;
pub mod lines;
pub mod scheduled;
pub mod scheduled_owners;
pub mod tailing;
pub mod take;
pub mod unacknowledged;

use std::collections::BTreeSet;

use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;

/// Returns the queues into which a client may put messages.
pub fn writable_queues(client: &mut Client) -> BTreeSet<String> {
    let names = client.vhost.queues().into_iter().map(|queue| queue.definition.name.to_string());
    names.filter(|name| client.may(Operation::Enqueue(name))).collect()
}
