//! Kafka's protocol, which a build may lack. Its settings are refused there, so it has no listener.

use std::sync::Arc;

use posthouse_net::listen::Server;
use posthouse_node::broker::Broker;

use super::listeners::MaybeNamed;
use crate::config::Settings;

/// Accepts the clients of these listeners.
#[cfg(feature = "kafka")]
pub(super) fn accept(
    server: &mut Server,
    broker: &Arc<Broker>,
    settings: &Settings,
    listeners: Vec<MaybeNamed>,
) {
    use posthouse_kafka_server::{Kafka, KafkaSettings};

    if listeners.is_empty() {
        return;
    }
    let own = &settings.kafka;
    let of_server = KafkaSettings {
        vhost: own.vhost.clone(),
        auto_create_topics: own.auto_create_topics,
        partitions: own.partitions,
        max_group_delay: own.max_group_delay,
        offsets_retention: own.offsets_retention,
        max_transaction_timeout: own.max_transaction_timeout,
    };
    let kafka = Kafka::new(broker, of_server);
    let host = own.advertised_host.as_ref();
    let kinds = [("kafka", host, own.advertised_port), ("kafka/ssl", host, own.advertised_tls_port)];
    for listener in super::advertised::advertise(broker, listeners, kinds) {
        posthouse_kafka_server::accept(server, listener, &kafka, settings.amqp.handshake_timeout);
    }
}

/// There are none.
#[cfg(not(feature = "kafka"))]
pub(super) fn accept(_: &mut Server, _: &Arc<Broker>, _: &Settings, _: Vec<MaybeNamed>) {}
