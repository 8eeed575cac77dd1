//! Subscriptions of MQTT clients: the bindings of their sessions' queues.

use posthouse_model::field::FieldValue;
use posthouse_model::text::{long_keys, topic_keys};
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::{client_id_in, is_for_qos_0};
use posthouse_vhosts::vhost::VirtualHost;
use serde::Serialize;

/// The argument of a subscription's binding with the client's options, as the byte that SUBSCRIBE has.
pub const OPTIONS: &str = "x-mqtt-options";

/// The bits of the options with the QoS.
const QOS: i64 = 0b11;

/// A subscription.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SubscriptionRow {
    /// The client; empty where the members of a group share it.
    pub client_id: String,
    /// The topic filter.
    pub filter: String,
    /// The highest QoS of its messages.
    pub qos: u8,
    /// The queue that gets them.
    pub queue: String,
}

/// The subscriptions whose messages a queue gets.
pub fn of_queue(vhost: &VirtualHost, queue: &QueueHandle) -> impl Iterator<Item = SubscriptionRow> {
    let name = queue.definition.name.clone();
    let bindings =
        vhost.with_topology(|topology| topology.bindings_to(&DestinationName::Queue(name.clone())));
    bindings.into_iter().map(move |binding| SubscriptionRow {
        client_id: client_id_in(&name).unwrap_or_default().to_owned(),
        filter: topic_keys::translate(long_keys::of_binding(&binding.routing_key, &binding.arguments)),
        qos: qos(&binding),
        queue: name.to_string(),
    })
}

/// A binding that was made by other means has the QoS of its queue.
fn qos(binding: &BindingRecord) -> u8 {
    let options = binding.arguments.get(OPTIONS).and_then(FieldValue::as_int);
    let of_queue = u8::from(!is_for_qos_0(binding.destination.name()));
    options.map_or(of_queue, |options| (options & QOS) as u8)
}
