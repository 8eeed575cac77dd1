//! Kafka's protocol, which a build may lack. Its settings are refused there, so it has no listener.

use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_server::net::listen::{Listener, Server};

use crate::config::Settings;

/// Accepts the clients of these listeners.
#[cfg(feature = "kafka")]
pub(super) fn accept(
    server: &mut Server,
    broker: &Arc<Broker>,
    settings: &Settings,
    listeners: Vec<Listener>,
) {
    use posthouse_node::broker::advertised::Advertisement;
    use posthouse_server::kafka::{Kafka, KafkaSettings};

    if listeners.is_empty() {
        return;
    }
    let own = &settings.kafka;
    let (vhost, auto_create_topics, partitions) = (own.vhost.clone(), own.auto_create_topics, own.partitions);
    let kafka = Kafka::new(broker, KafkaSettings { vhost, auto_create_topics, partitions });
    let (secure, plain): (Vec<_>, Vec<_>) = listeners.into_iter().partition(Listener::is_secure);
    for (kind, listeners, port) in
        [("kafka", plain, own.advertised_port), ("kafka/ssl", secure, own.advertised_tls_port)]
    {
        let addresses = listeners.iter().filter_map(|listener| match listener.address() {
            posthouse_sockets::Address::Tcp(address) => Some(*address),
            posthouse_sockets::Address::Unix(_) => None,
        });
        let (host, port) = (own.advertised_host.clone(), Some(port).filter(|port| *port > 0));
        broker.advertise(kind, Advertisement { listeners: addresses.collect(), host, port });
        listeners.into_iter().for_each(|listener| server.accept_kafka(listener, kind, &kafka));
    }
}

/// There are none.
#[cfg(not(feature = "kafka"))]
pub(super) fn accept(_: &mut Server, _: &Arc<Broker>, _: &Settings, _: Vec<Listener>) {}
