//! Makes the listeners of the stream protocol and of Kafka known, whose clients ask where to connect.

use posthouse_net::listen::Listener;
use posthouse_node::broker::Broker;
use posthouse_node::broker::advertised::Advertisement;
use posthouse_sockets::Address;

/// A kind of listener, the host that is set for it, and the port; 0 for its own.
pub(super) type Kind<'a> = (&'static str, Option<&'a String>, u16);

/// Advertises a protocol's listeners without and with TLS. Returns each with its kind.
pub(super) fn advertise(
    broker: &Broker,
    listeners: Vec<Listener>,
    kinds: [Kind<'_>; 2],
) -> Vec<(&'static str, Listener)> {
    let listeners =
        Vec::from_iter(listeners.into_iter().map(|it| (kinds[usize::from(it.is_secure())].0, it)));
    for (kind, host, port) in kinds {
        let addresses = listeners.iter().filter_map(|(of, listener)| match listener.address() {
            Address::Tcp(address) if *of == kind => Some(*address),
            _ => None,
        });
        let (host, port) = (host.cloned(), Some(port).filter(|port| *port > 0));
        broker.advertise(kind, Advertisement { listeners: addresses.collect(), host, port });
    }
    listeners
}
