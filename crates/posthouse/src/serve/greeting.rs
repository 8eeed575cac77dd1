//! The hints that the broker prints when it is ready: the protocols that are off, and the URL of the console.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use posthouse_sockets::Address;

use crate::config::Settings;

/// The protocols that a new user may look for: whether this build has each, its name, RabbitMQ's names of its
/// listeners, and the flag that turns it on.
const PROTOCOLS: &[(bool, &str, [&str; 2], &str)] = &[
    (true, "AMQP", ["amqp", "amqp/ssl"], "--amqp 127.0.0.1:5672"),
    (true, "MQTT", ["mqtt", "mqtt/ssl"], "--mqtt 127.0.0.1:1883"),
    (cfg!(feature = "stomp"), "STOMP", ["stomp", "stomp/ssl"], "--stomp 127.0.0.1:61613"),
    (cfg!(feature = "openwire"), "OpenWire", ["openwire", "openwire/ssl"], "--openwire 127.0.0.1:61616"),
    (cfg!(feature = "stream"), "the stream protocol", ["stream", "stream/ssl"], "--stream 127.0.0.1:5552"),
    (cfg!(feature = "kafka"), "Kafka", ["kafka", "kafka/ssl"], "--kafka 127.0.0.1:9092"),
    (true, "HTTP", ["http", "https"], "--http 127.0.0.1:15672"),
];

/// Returns a line for each protocol that is off and for each URL of the console. `endpoints` are the listeners, with
/// RabbitMQ's names.
pub(super) fn hints(settings: &Settings, endpoints: &[(&str, Address)]) -> String {
    let off = PROTOCOLS
        .iter()
        .filter(|(is_built, _, names, _)| {
            *is_built && !endpoints.iter().any(|(name, _)| names.contains(name))
        })
        .map(|(_, protocol, _, flag)| format!("{protocol} is off: turn it on with {flag}\n"));
    let consoles = endpoints.iter().filter_map(|endpoint| match endpoint {
        (scheme @ ("http" | "https"), Address::Tcp(address)) if cfg!(feature = "console") => Some(format!(
            "the web console is at {scheme}://{}{}/\n",
            local(*address),
            settings.http.path_prefix
        )),
        _ => None,
    });
    off.chain(consoles).collect()
}

/// The address at which a browser on this machine reaches a listener.
fn local(listener: SocketAddr) -> SocketAddr {
    match listener {
        _ if !listener.ip().is_unspecified() => listener,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, listener.port()).into(),
    }
}
