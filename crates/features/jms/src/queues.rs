//! The queues behind destinations and subscriptions.

use posthouse_model::name::Name;
use posthouse_node::broker::declare::QueueDeclaration;
use posthouse_node::session::client::Client;
use posthouse_node::session::defining::Request;
use posthouse_node::session::made_by_use::topic_binding;
use posthouse_node::session::subscriptions::arguments_for;
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::vhost::REPLY_QUEUE_PREFIX;
use posthouse_vhosts::vhost::subscription_topics::Topic;

use crate::TOPIC_EXCHANGE;

/// The request for an exclusive queue whose name the broker chooses.
pub fn private_queue() -> Request {
    Request::Queue(QueueDeclaration { exclusive: true, ..QueueDeclaration::default() })
}

/// The request for a durable queue that is made on first use.
pub fn lazy_queue(name: &str) -> Request {
    Request::QueueIfMissing(QueueDeclaration {
        name: name.to_owned(),
        durable: true,
        ..QueueDeclaration::default()
    })
}

/// Whether a queue may exist. Only its own node knows a queue for direct replies.
pub fn has_queue(client: &Client, name: &str) -> bool {
    name.starts_with(REPLY_QUEUE_PREFIX) || client.vhost.find_queue(name).is_some()
}

/// The queue of a named subscription. A global one has no container.
pub fn queue_name(is_durable: bool, container: Option<&str>, name: &str) -> String {
    let kind = if is_durable { "durable" } else { "shared" };
    // Without dots the container cannot be confused with a part of the name.
    let container = container.map(|id| id.replace('%', "%25").replace('.', "%2E")).unwrap_or_default();
    format!("jms.{kind}.{container}.{name}")
}

/// The request for the queue of a named subscription.
pub(crate) fn named_queue(name: String, is_durable: bool, topic: &str) -> Request {
    let arguments = arguments_for(&topic_binding(&name, topic));
    Request::QueueIfMissing(QueueDeclaration {
        name,
        durable: true,
        exclusive: false,
        auto_delete: !is_durable,
        arguments,
    })
}

/// The binding keys of the subscription that has this queue. It has one, unless an operator has added more.
pub fn stored_keys(client: &Client, queue: &str) -> Vec<Name> {
    let to = DestinationName::Queue(Name::truncated(queue));
    let mut bindings = client.vhost.with_topology(|topology| topology.bindings_to(&to));
    bindings.retain(|binding| &*binding.source == TOPIC_EXCHANGE);
    if bindings.is_empty() {
        let key = |topic| match topic {
            Topic::Of(exchange, Some(key)) if &*exchange == TOPIC_EXCHANGE => Some(Name::truncated(&key)),
            _ => None,
        };
        return client.vhost.topics_of(queue).into_iter().filter_map(key).collect();
    }
    bindings.into_iter().map(|binding| binding.routing_key).collect()
}

/// Whether a subscription is known to have another selector than this binding. One without any may be of release 0.3,
/// which stored none, and must keep its messages.
pub(crate) fn changes_selector(client: &Client, wanted: &BindingRecord) -> bool {
    let stored = client.variants_of(wanted);
    !stored.is_empty() && stored.iter().all(|binding| binding != wanted && !binding.arguments.is_empty())
}

/// The key that a subscription's queue was made for. None if an operator or an earlier release has declared it.
pub(crate) fn first_key(client: &Client, queue: &str) -> Option<Name> {
    client
        .vhost
        .first_binding(queue)
        .filter(|first| &*first.source == TOPIC_EXCHANGE)
        .map(|first| first.routing_key)
}
