//! The consumers of a session and their sources.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::field::FieldTable;
use posthouse_model::queue_kind::QueueKind;
use posthouse_mqtt::session::subscriptions::Terms;
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::consuming::{Consuming, Others, Subscription, consumers};
use posthouse_node::session::permissions::ReadableQueue;

/// A consumer with the subscriptions that it serves.
pub(crate) type Consumer = consumers::Consumer<Feed>;

/// The source of a consumer's messages.
#[derive(Clone, Debug)]
pub(crate) struct Feed {
    pub(crate) source: Source,
    /// The type of its queue.
    pub(crate) kind: QueueKind,
}

/// Where deliveries come from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// The session's queue of QoS 0.
    AtMostOnce,
    /// The session's queue of QoS 1 and 2.
    Acknowledged,
    /// The queue of a shared subscription, with its terms.
    Shared(Box<Member>),
    /// A queue that the client has named.
    Named(Box<Delivered>),
    /// Not a subscription: the marks of [`crate::session::exactly_once`].
    Marks,
}

/// A client's part in a shared subscription.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) terms: Terms,
    /// Whether the filter begins with a wildcard, which matches no topic that begins with `$` (MQTT-4.7.2-1).
    pub(crate) begins_with_wildcard: bool,
}

/// The topic and options of deliveries from a named queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Delivered {
    /// The topic of all deliveries.
    pub(crate) topic: Arc<str>,
    pub(crate) terms: Terms,
}

/// A session's queue of marks for QoS 2; those of its subscriptions are 0 and 1.
pub(crate) const MARKS: usize = 2;

/// Begins to consume from a queue. `since` is the entry at which the client has connected. Returns the consumer's slot.
pub(crate) fn consume(
    consuming: &mut Consuming<Feed>,
    client: &Client,
    deliveries: &mut Deliveries,
    (queue, tag): (ReadableQueue, &str),
    source: Source,
    since: u64,
) -> Result<u32, BrokerError> {
    // Another node may still have the client's previous consumer.
    let is_of_session = !matches!(source, Source::Shared(_) | Source::Named(_));
    let others = match queue.definition.group {
        Some(_) if is_of_session => Others::Ended { since },
        _ => Others::Allowed,
    };
    let subscription = Subscription {
        queue,
        tag: tag.into(),
        is_tag_chosen: false,
        no_ack: matches!(source, Source::AtMostOnce),
        others,
        // All of a client's consumers share one limit.
        prefetch: 0,
        arguments: FieldTable::default(),
    };
    let kind = subscription.queue.kind();
    let (slot, _) = consuming.subscribe(client, deliveries, subscription, Feed { source, kind })?;
    consuming.start(client, slot);
    Ok(slot)
}
