//! The topics whose messages the queue of a JMS or STOMP subscription may hold.
//!
//! Messages outlast the binding that brought them, so a binding leaves a *mark* before it goes. A mark is itself a
//! binding, and is therefore stored, shared, backed up and deleted with its queue, also by nodes of earlier releases.
//! It leads from `amq.match` and matches no message, because `any` ignores the names that begin with `x-`:
//!
//! ```text
//! key "former-topic", {"x-match": "any", "x-subscription-exchange": "amq.topic", "x-subscription-key": "news.#"}
//! ```
//!
//! It has no `x-subscription-key` unless the exchange routes by topics, and no exchange either for an unknown topic.

use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_model::text::{long_keys, topic_keys};
use posthouse_queue::topology::{BindingRecord, DestinationName, sorted_arguments};

use crate::queue::handle::QueueHandle;
use crate::queue::role::QueueRole;
use crate::store::Store;
use crate::vhost::VirtualHost;
use crate::vhost::unknown_arguments::{EXCHANGE, KEY};

const MARK_SOURCE: &str = "amq.match";
const MARK_KEY: &str = "former-topic";

/// What a user must be allowed to read to get the messages of a binding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Topic {
    /// An exchange, and the key for topic permissions if they apply to it.
    Of(Name, Option<String>),
    /// Everything: an earlier release has left no trace of the binding.
    Unknown,
}

impl Topic {
    /// Returns the topic of a mark; none for any other binding.
    pub fn in_mark(binding: &BindingRecord) -> Option<Self> {
        if &*binding.source != MARK_SOURCE || !leads_to_subscription(binding) {
            return None;
        }
        let text = |name| binding.arguments.get(name).and_then(FieldValue::as_str);
        let topic = text(EXCHANGE).map_or(Self::Unknown, |exchange| {
            Self::Of(Name::truncated(exchange), text(KEY).map(String::from))
        });
        // With other arguments it could match messages.
        let mark = topic.mark(binding.destination.name());
        (mark.routing_key == binding.routing_key
            && mark.arguments == sorted_arguments(binding.arguments.clone()))
        .then_some(topic)
    }

    /// Returns the binding that guards a queue for this topic.
    pub fn mark(&self, queue: &Name) -> BindingRecord {
        let mut texts = vec![("x-match", "any")];
        if let Self::Of(exchange, key) = self {
            texts.push((EXCHANGE, exchange.as_str()));
            texts.extend(key.as_deref().map(|key| (KEY, key)));
        }
        let arguments = texts.into_iter().map(|(name, text)| (name.to_owned(), FieldValue::string(text)));
        BindingRecord {
            source: Name::truncated(MARK_SOURCE),
            destination: DestinationName::Queue(queue.clone()),
            routing_key: Name::truncated(MARK_KEY),
            arguments: FieldTable(arguments.collect()),
        }
    }
}

impl VirtualHost {
    /// Returns the topic of a binding or a mark.
    pub fn topic_of(&self, binding: &BindingRecord) -> Topic {
        let BindingRecord { source, routing_key, arguments, .. } = binding;
        Topic::in_mark(binding).unwrap_or_else(|| {
            let key = match self.with_topology(|topology| topology.routes_as(source)) {
                // Patterns are on routing keys, and this one is bound by topic filters.
                Some(ExchangeKind::MqttTopic) => Some(topic_keys::translate(routing_key)),
                Some(ExchangeKind::Topic) => Some(long_keys::of_binding(routing_key, arguments).to_owned()),
                _ => None,
            };
            Topic::Of(source.clone(), key)
        })
    }

    /// Returns the topics of a subscription's bindings and marks, or without any the one that its queue was made for.
    pub fn topics_of(&self, queue: &str) -> Vec<Topic> {
        let to = DestinationName::Queue(Name::truncated(queue));
        let mut bindings = self.with_topology(|topology| topology.bindings_to(&to));
        if bindings.is_empty() {
            bindings.extend(self.first_binding(queue));
        }
        bindings.iter().map(|binding| self.topic_of(binding)).collect()
    }

    /// The binding that a subscription's queue was made for. None if an operator or an earlier release has declared it.
    pub fn first_binding(&self, queue: &str) -> Option<BindingRecord> {
        let arguments = self.find_queue(queue)?.lock().setup.arguments.clone();
        binding_in(queue, &arguments)
    }

    /// Leaves the mark of a binding, if that leads to a subscription which other connections can use.
    pub fn mark_topic(&self, store: &Store, binding: &BindingRecord) {
        let is_open =
            || self.find_queue(binding.destination.name()).is_some_and(|it| it.definition.owner.is_none());
        if leads_to_subscription(binding) && is_open() {
            // It fails only if the queue is gone.
            let _ = self.bind(store, self.topic_of(binding).mark(binding.destination.name()));
        }
    }

    /// Leaves marks for an exchange that is about to be deleted.
    pub fn mark_topics_of(&self, store: &Store, exchange: &str) {
        let bindings = self.with_topology(|topology| topology.bindings_from(exchange));
        bindings.iter().for_each(|binding| self.mark_topic(store, binding));
    }

    /// Marks the subscriptions of this node that have no topic and may have messages. Returns their queues' names.
    pub fn mark_unknown_topics(&self, store: &Store) -> Vec<Name> {
        let mut queues = self.queues_where(|queue| queue.role.is_subscription() && queue.definition.durable);
        queues.retain(|queue| self.topics_of(&queue.definition.name).is_empty() && may_have_messages(queue));
        let names = queues.iter().map(|queue| queue.definition.name.clone());
        names.filter(|name| self.bind(store, Topic::Unknown.mark(name)).is_ok()).collect()
    }
}

/// Returns the binding that the arguments of a queue name.
pub fn binding_in(queue: &str, arguments: &FieldTable) -> Option<BindingRecord> {
    Some(BindingRecord {
        source: Name::truncated(arguments.get(EXCHANGE)?.as_str()?),
        destination: DestinationName::Queue(Name::truncated(queue)),
        routing_key: Name::truncated(arguments.get(KEY)?.as_str()?),
        arguments: FieldTable::default(),
    })
}

fn leads_to_subscription(binding: &BindingRecord) -> bool {
    matches!(&binding.destination, DestinationName::Queue(name) if QueueRole::of(name).is_subscription())
}

/// At the start, a replica may be behind, and the rows of a database are not loaded.
fn may_have_messages(queue: &QueueHandle) -> bool {
    let state = queue.lock();
    queue.definition.group.is_some() || state.machine.ready() + state.machine.delayed() > 0
}
