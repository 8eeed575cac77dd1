//! Lists the subscriptions of MQTT clients.

use std::sync::Arc;

use posthouse_model::text::topic_keys;
use posthouse_node::mqtt::subscriptions::{SubscriptionRow, of_queue};
use posthouse_queue::topology::trie::{MatchScratch, Trie};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::{QUEUE_PREFIX, client_id_in};
use posthouse_vhosts::vhost::{VirtualHost, sort_by_name};

/// Selects subscriptions. An empty field matches all.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Which {
    /// Only clients with this in their identifier.
    pub client: String,
    /// Only subscriptions that match this topic.
    pub topic: String,
}

/// Lists the first `count` subscriptions of a virtual host, by queue and filter. Clients publish to `exchange`.
pub fn list(vhost: &VirtualHost, exchange: &str, which: &Which, count: usize) -> Vec<SubscriptionRow> {
    let key = topic_keys::translate(&which.topic);
    let queues = match which.topic.is_empty() {
        true => vhost.queues(),
        false => {
            let found = vhost.route_own(exchange, &key, None);
            let mut queues: Vec<_> = found.iter().filter_map(|&id| vhost.queue_by_id(id)).collect();
            sort_by_name(&mut queues);
            queues
        }
    };
    let is_chosen = |queue: &Arc<QueueHandle>| {
        let name = &queue.definition.name;
        name.starts_with(QUEUE_PREFIX) && client_id_in(name).unwrap_or_default().contains(&which.client)
    };
    let rows = queues.iter().filter(|queue| is_chosen(queue)).flat_map(|queue| of_queue(vhost, queue));
    let gets_topic = |row: &SubscriptionRow| which.topic.is_empty() || matches(&row.filter, &key);
    rows.filter(gets_topic).take(count).collect()
}

/// Whether a filter selects the topic with this key.
fn matches(filter: &str, key: &str) -> bool {
    let (mut keys, mut is_matched) = (Trie::default(), false);
    keys.insert(&topic_keys::translate(filter), ());
    keys.matches(key, &mut MatchScratch::default(), |found| is_matched |= !found.is_empty());
    is_matched
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::name::Name;
    use posthouse_node::broker::declare::QueueDeclaration;
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use posthouse_node::mqtt::subscriptions::OPTIONS;
    use posthouse_queue::topology::{BindingRecord, DestinationName};
    use posthouse_vhosts::queue::mqtt_names::{SHARED, queue_name};

    use super::*;

    const EXCHANGE: &str = "amq.topic";

    #[test]
    fn subscriptions_are_found_by_client_and_topic() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let subscribe = |queue: String, filter: &str, options: Option<i32>| {
            let declaration = QueueDeclaration { name: queue, ..QueueDeclaration::default() };
            let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
            let options = options.map(|byte| (OPTIONS.to_owned(), FieldValue::I32(byte)));
            let binding = BindingRecord {
                source: Name::truncated(EXCHANGE),
                destination: DestinationName::Queue(queue.definition.name.clone()),
                routing_key: Name::truncated(&topic_keys::translate(filter)),
                arguments: FieldTable(Vec::from_iter(options)),
            };
            vhost.bind(broker.store(), binding).unwrap();
        };
        subscribe(queue_name("north", 1), "rooms/+/temp", Some(0b10_0110));
        subscribe(queue_name("north", 1), "rooms/a.b/#", None);
        subscribe(queue_name("south", 0), "#", Some(0));
        subscribe(format!("{QUEUE_PREFIX}{SHARED}g/rooms/#"), "rooms/#", None);
        subscribe("workers".to_owned(), "#", None);
        let found = |client: &str, topic: &str, count| {
            let which = Which { client: client.to_owned(), topic: topic.to_owned() };
            let rows = list(&vhost, EXCHANGE, &which, count).into_iter();
            rows.map(|row| (row.client_id, row.filter, row.qos)).collect::<Vec<_>>()
        };
        let row = |client: &str, filter: &str, qos| (client.to_owned(), filter.to_owned(), qos);
        let shared = row("", "rooms/#", 1);
        let south = row("south", "#", 0);
        assert_eq!(
            found("", "rooms/x/temp", 9),
            [shared.clone(), row("north", "rooms/+/temp", 2), south.clone()]
        );
        assert_eq!(found("", "rooms/a.b", 9), [shared, row("north", "rooms/a.b/#", 1), south]);
        assert_eq!(found("north", "", 9).len(), 2);
        assert_eq!((found("north", "", 1).len(), found("north", "other", 9)), (1, Vec::new()));
    }
}
