//! Makes the listeners of the stream protocol and of Kafka known, whose clients ask where to connect.

use std::collections::BTreeMap;

use posthouse_net::listen::AdvertisedListener;
use posthouse_net::sasl::Login;
use posthouse_node::broker::Broker;
use posthouse_node::broker::advertised::Advertisement;
use posthouse_sockets::Address;

use super::listeners::MaybeNamed;

/// A kind of listener, the host that is set for it, and the port; 0 for its own.
pub(super) type Kind<'a> = (&'static str, Option<&'a String>, u16);

/// Advertises a protocol's listeners. Those without a name share the two `kinds`, without and with TLS. Each name is a
/// kind of its own, so that a client learns the other nodes' listeners of the same name.
pub(super) fn advertise(
    broker: &Broker,
    listeners: Vec<MaybeNamed>,
    kinds: [Kind<'_>; 2],
) -> Vec<AdvertisedListener> {
    let mut advertisements = BTreeMap::new();
    let mut advertised = Vec::new();
    for (listener, named) in listeners {
        let (kind, host, port): Kind<'_> = match &named {
            // Listeners are made once, and last as long as the process.
            Some(named) => {
                (&*format!("{}:{}", kinds[0].0, named.name).leak(), named.host.as_ref(), named.port)
            }
            None => kinds[usize::from(listener.is_secure())],
        };
        if listener.is_secure() && host.is_none() && broker.is_in_cluster() && !listener.address().is_local()
        {
            tracing::info!(
                kind,
                "no host is advertised, so the certificate must have this node's IP address"
            );
        }
        let (host, port) = (host.cloned(), Some(port).filter(|port| *port > 0));
        let of_kind =
            advertisements.entry(kind).or_insert(Advertisement { listeners: Vec::new(), host, port });
        if let Address::Tcp(address) = listener.address() {
            of_kind.listeners.push(*address);
        }
        advertised.push(AdvertisedListener {
            listener,
            kind,
            login: named.map_or(Login::Any, |named| named.login),
        });
    }
    advertisements.into_iter().for_each(|(kind, advertisement)| broker.advertise(kind, advertisement));
    advertised
}
