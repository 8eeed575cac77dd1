//! The topic that the queue of a JMS or STOMP subscription is made for.
//!
//! Its arguments name the topic, so it is guarded before it is bound and after it is unbound. A subscriber adds its
//! topic to no other queue, because users without permission for it may have declared that one, or may be reading it.
//! Only one declaration of a name succeeds, which also decides between clients that begin with different topics.

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_queue::topology::{BindingRecord, DestinationName};

use crate::session::client::Client;
use crate::vhost::unknown_arguments::{EXCHANGE, KEY};

/// Returns the arguments of a queue that is made for this binding.
pub fn arguments_for(binding: &BindingRecord) -> FieldTable {
    let texts = [(EXCHANGE, &binding.source), (KEY, &binding.routing_key)];
    FieldTable(texts.map(|(name, text)| (name.to_owned(), FieldValue::string(text.as_str()))).into())
}

/// Returns the binding that the arguments of a queue name.
pub(super) fn binding_in(queue: &str, arguments: &FieldTable) -> Option<BindingRecord> {
    Some(BindingRecord {
        source: Name::truncated(arguments.get(EXCHANGE)?.as_str()?),
        destination: DestinationName::Queue(Name::truncated(queue)),
        routing_key: Name::truncated(arguments.get(KEY)?.as_str()?),
        arguments: FieldTable::default(),
    })
}

impl Client {
    /// The binding that a subscription's queue was made for. None if an operator or an earlier release has declared it.
    pub fn first_binding(&self, queue: &str) -> Option<BindingRecord> {
        let arguments = self.vhost.find_queue(queue)?.lock().setup.arguments.clone();
        binding_in(queue, &arguments)
    }

    /// Refuses a subscriber's binding if its queue exists, and neither has it nor was made for it.
    pub fn check_same_topic(&self, binding: &BindingRecord) -> Result<(), BrokerError> {
        let queue = binding.destination.name();
        if self.vhost.find_queue(queue).is_none()
            || self.vhost.with_topology(|topology| topology.has_binding(binding))
            || self.first_binding(queue).as_ref() == Some(binding)
        {
            return Ok(());
        }
        Err(BrokerError::SubscriptionInUse(Resource::queue(self.vhost.name(), queue).into()))
    }
}
