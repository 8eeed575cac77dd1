//! `$queue/NAME` and `$stream/NAME`: clients publish to the queues of AMQP programs, and consume from them.
//!
//! A delivery has the topic that the client subscribed to, as MQTT requires. The original exchange and routing key are
//! in user properties.

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::record::Record;
use posthouse_model::queue_kind::QueueKind;
use posthouse_mqtt::packet::{Qos, SubscribeOptions};
use posthouse_mqtt::property::PropertyWriter;
use posthouse_mqtt::reason::Reason;
use posthouse_mqtt::session::subscriptions::{Subscription as Wanted, Terms};
use posthouse_node::session::consuming::{Others, Subscription};
use posthouse_vhosts::queue::role::QueueRole;

use crate::failure::Failure;
use crate::headers::TO_QUEUE as QUEUE;
use crate::session::Session;
use crate::session::consumers::{Delivered, Feed, Source};
use crate::session::deliver::Sent;
use crate::session::sub_acks::Undecided;

const STREAM: &str = "$stream/";

/// Precedes the place in a stream where a subscription begins.
const OFFSET: &str = "?offset=";

/// A queue that a topic filter names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NamedQueue<'a> {
    pub(super) name: &'a str,
    is_stream: bool,
    /// Where a subscription to a stream begins.
    offset: Option<&'a str>,
}

impl<'a> NamedQueue<'a> {
    /// Reads a topic filter; none when it names no queue.
    ///
    /// # Errors
    /// The filter has no queue name, or has wildcards.
    pub(crate) fn read(filter: &'a str) -> Result<Option<Self>, Failure> {
        let named = match (filter.strip_prefix(QUEUE), filter.strip_prefix(STREAM)) {
            (Some(name), _) => Self { name, is_stream: false, offset: None },
            (None, Some(rest)) => match rest.rsplit_once(OFFSET) {
                Some((name, offset)) => Self { name, is_stream: true, offset: Some(offset) },
                None => Self { name: rest, is_stream: true, offset: None },
            },
            (None, None) => return Ok(None),
        };
        if named.name.is_empty() || filter.contains(['+', '#']) {
            let text = "expected the name of one queue, without wildcards";
            return Err(Failure::new(Reason::TOPIC_FILTER_INVALID, text));
        }
        Ok(Some(named))
    }
}

/// The queue that messages with this topic are published to; none for other topics.
pub(crate) fn target(topic: &str) -> Option<&str> {
    topic.strip_prefix(QUEUE).or_else(|| topic.strip_prefix(STREAM))
}

impl Session {
    /// Consumes from a queue that exists. If that is of another node, the consumer has not started, and is returned.
    pub(crate) fn consume_named(
        &mut self,
        filter: &str,
        named: NamedQueue<'_>,
        wanted: Wanted,
    ) -> Result<Option<Undecided>, Failure> {
        if let Some(slot) = self.deliveries.consumer(filter) {
            self.consuming.unsubscribe(&self.client, &mut self.deliveries, slot);
        }
        if QueueRole::of(named.name).is_managed() {
            let text = "expected an application's queue, got an internal MQTT queue";
            return Err(Failure::new(Reason::TOPIC_FILTER_INVALID, text));
        }
        let queue = self.client.queue_to_consume(named.name)?;
        let kind = queue.kind();
        if named.is_stream != (kind == QueueKind::Stream) {
            let expected = if named.is_stream { STREAM } else { QUEUE };
            let text =
                format!("expected {expected}NAME with another queue: '{}' is a {}", named.name, kind.name());
            return Err(Failure::new(Reason::TOPIC_FILTER_INVALID, text));
        }
        let SubscribeOptions { qos, retain_as_published, .. } = wanted.options;
        let terms = Terms { qos, retain_as_published, ids: Vec::from_iter(wanted.id) };
        let subscription = Subscription {
            queue,
            tag: filter.into(),
            is_tag_chosen: false,
            no_ack: qos == Qos::AtMostOnce && !named.is_stream,
            others: Others::Allowed,
            // Streams insist on a limit.
            prefetch: if named.is_stream { self.deliveries.prefetch } else { 0 },
            arguments: self.stream_arguments(named),
        };
        let source = Source::Named(Box::new(Delivered { topic: filter.into(), terms }));
        let feed = Feed { source, kind };
        let (slot, decision) =
            self.consuming.subscribe(&self.client, &mut self.deliveries, subscription, feed)?;
        if decision.is_none() {
            self.consuming.start(&self.client, slot);
        }
        Ok(decision.map(|decision| Undecided { filter: filter.into(), slot, decision }))
    }

    /// Builds the consumer arguments. A persistent session resumes at its last offset, which the stream stores under
    /// the client identifier.
    fn stream_arguments(&self, named: NamedQueue<'_>) -> FieldTable {
        let mut arguments = Vec::new();
        if let Some(offset) = named.offset {
            let number = offset.parse().map(FieldValue::I64);
            arguments
                .push(("x-stream-offset".to_owned(), number.unwrap_or_else(|_| FieldValue::string(offset))));
        }
        if named.is_stream && self.is_durable {
            arguments.push(("x-stream-consumer-name".to_owned(), FieldValue::string(&self.key.1)));
        }
        FieldTable(arguments)
    }
}

/// Writes where a message was published, as user properties.
pub(crate) fn describe(
    record: &Record<'_>,
    sent: Sent,
    is_stream: bool,
    properties: &mut PropertyWriter<'_>,
) {
    let (exchange, key) = record.exchange_and_key();
    for (name, value) in [("x-exchange", exchange), ("x-routing-key", key)] {
        if let Ok(value) = str::from_utf8(value) {
            properties.user(name, value);
        }
    }
    if is_stream {
        properties.user("x-stream-offset", &sent.number.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_name_queues_and_where_to_begin() {
        let read = |filter| NamedQueue::read(filter).map_err(|failure| failure.reason);
        let named = |name, is_stream, offset| Ok(Some(NamedQueue { name, is_stream, offset }));
        assert_eq!(read("$queue/a/b"), named("a/b", false, None));
        assert_eq!(read("$stream/log"), named("log", true, None));
        assert_eq!(read("$stream/a?b?offset=first"), named("a?b", true, Some("first")));
        assert_eq!(read("queue/a"), Ok(None));
        for bad in ["$queue/", "$queue/#", "$stream/+/a", "$stream/?offset=1"] {
            assert_eq!(read(bad), Err(Reason::TOPIC_FILTER_INVALID), "{bad}");
        }
        assert_eq!((target("$queue/a.b"), target("a")), (Some("a.b"), None));
    }
}
