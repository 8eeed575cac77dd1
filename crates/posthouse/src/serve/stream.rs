//! RabbitMQ's stream protocol, which a build may lack. Its settings are refused there, so it has no listener.

use posthouse_net::listen::Server;
use posthouse_node::broker::Broker;

use super::listeners::MaybeNamed;
use crate::config::Settings;

/// Accepts the clients of these listeners.
#[cfg(feature = "stream")]
pub(super) fn accept(server: &mut Server, broker: &Broker, settings: &Settings, listeners: Vec<MaybeNamed>) {
    let own = &settings.stream;
    let (host, tls_host) = (own.advertised_host.as_ref(), own.advertised_tls_host.as_ref());
    let kinds =
        [("stream", host, own.advertised_port), ("stream/ssl", tls_host.or(host), own.advertised_tls_port)];
    let of_sessions = posthouse_stream_server::StreamSettings {
        product: settings.amqp.product.clone(),
        frame_max: own.frame_max,
        heartbeat_s: u16::try_from(own.heartbeat.as_secs()).unwrap_or(u16::MAX),
        request_timeout: own.request_timeout,
        exact_filters: own.exact_filters,
        unpack_sub_entries: own.unpack_sub_entries,
    };
    posthouse_stream_server::accept(
        server,
        super::advertised::advertise(broker, listeners, kinds),
        of_sessions,
    );
}

/// There are none.
#[cfg(not(feature = "stream"))]
pub(super) fn accept(_: &mut Server, _: &Broker, _: &Settings, _: Vec<MaybeNamed>) {}
