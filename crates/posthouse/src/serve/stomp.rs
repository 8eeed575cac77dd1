//! STOMP, which a build may lack. Its settings are refused there, so it has no listener.

use posthouse_net::listen::{Listener, ListenerSettings, Server};
use posthouse_tls::handed_over::Entrance;

use crate::config::Settings;

/// Accepts the clients of these listeners.
#[cfg_attr(not(feature = "stomp"), expect(unused_variables, reason = "there are none"))]
pub(super) fn accept(server: &mut Server, settings: &Settings, listeners: Vec<Listener>) {
    #[cfg(feature = "stomp")]
    for listener in listeners {
        posthouse_stomp_server::accept(server, listener, of_sessions(settings));
    }
}

/// Returns the entry point for clients by WebSocket.
#[cfg_attr(not(feature = "stomp"), expect(unused_variables, reason = "there is none"))]
pub(super) fn entrance(server: &Server, settings: &Settings, browsers: ListenerSettings) -> Option<Entrance> {
    #[cfg(feature = "stomp")]
    return Some(posthouse_stomp_server::entrance(server, browsers, of_sessions(settings)));
    #[cfg(not(feature = "stomp"))]
    None
}

#[cfg(feature = "stomp")]
fn of_sessions(settings: &Settings) -> posthouse_stomp_server::StompSettings {
    let (machine, node) =
        (rustix::system::uname().nodename().to_string_lossy().into_owned(), settings.node_name());
    let own = ["localhost", &machine, node.rsplit('@').next().unwrap_or_default()].map(str::to_owned);
    posthouse_stomp_server::StompSettings {
        product: settings.amqp.product.clone(),
        version: env!("CARGO_PKG_VERSION"),
        default_login: settings
            .stomp
            .default_login
            .clone()
            .map(|user| (user, settings.stomp.default_passcode.clone())),
        nack_requeues: settings.stomp.default_nack_requeue,
        topic_exchange: settings.stomp.default_topic_exchange.as_str().into(),
        vhost: settings.stomp.vhost.clone(),
        host_names: [&own[..], &settings.stomp.host_names].concat(),
    }
}
