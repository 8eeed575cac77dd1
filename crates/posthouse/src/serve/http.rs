//! The sockets of the HTTP API and for metrics, and facts about the process that they show.

use std::sync::Arc;

use posthouse_amqp::handshake::peer_properties::COMPATIBLE_VERSION;
use posthouse_management::http::server::{HttpServer, Listeners};
use posthouse_management::http::site::Site;
use posthouse_management::http::web_socket::WebSockets;
use posthouse_management::shared::{Facts, ListenerFacts, Proxies};
use posthouse_node::backup::Backups;
use posthouse_node::broker::Broker;
use posthouse_sockets::{Address, Bound, Listener};
use posthouse_tls::server::Tls;

use crate::cli::absolute;
use crate::config::{Loaded, Settings, Storage};
use crate::output::logging;
use crate::process::files::Places;
use crate::serve::identity;
use crate::serve::optional::Optional;

/// Connections that wait to be accepted.
const BACKLOG: i32 = 128;

const API: Optional = Optional { section: "http", key: "listeners", flag: "--http", purpose: "the HTTP API" };
const API_WITH_TLS: Optional =
    Optional { section: "http", key: "tls_listeners", flag: "--https", purpose: "the HTTP API with TLS" };
const METRICS: Optional =
    Optional { section: "metrics", key: "listeners", flag: "--metrics", purpose: "the listener for metrics" };
const METRICS_WITH_TLS: Optional = Optional {
    section: "metrics",
    key: "tls_listeners",
    flag: "--metrics-tls",
    purpose: "the listener for metrics with TLS",
};
const WEB_MQTT: Optional = Optional {
    section: "mqtt",
    key: "web_listeners",
    flag: "--web-mqtt",
    purpose: "the listener for MQTT by WebSocket",
};

/// Bound addresses. Clients are refused until the broker listens.
pub(crate) struct Taken<T> {
    /// For the HTTP API.
    pub(crate) api: Vec<T>,
    /// For the HTTP API with TLS.
    pub(crate) secure: Vec<T>,
    /// For metrics.
    pub(crate) metrics: Vec<T>,
    /// For metrics with TLS.
    pub(crate) secure_metrics: Vec<T>,
    /// For MQTT by WebSocket.
    pub(crate) web_mqtt: Vec<T>,
}

impl Taken<Listener> {
    /// Returns the addresses with the names of their services.
    pub(crate) fn addresses(&self) -> Vec<(&'static str, Address)> {
        let api = self.api.iter().map(|listener| ("HTTP", listener));
        let api = api.chain(self.secure.iter().map(|listener| ("HTTPS", listener)));
        let api = api.chain(self.metrics.iter().map(|listener| ("metrics", listener)));
        let api = api.chain(self.secure_metrics.iter().map(|listener| ("metrics with TLS", listener)));
        let all = api.chain(self.web_mqtt.iter().map(|listener| ("MQTT by WebSocket", listener)));
        all.map(|(name, listener)| (name, listener.address().clone())).collect()
    }

    /// Returns the same with RabbitMQ's names of the protocols.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = (&'static str, Address)> {
        let all = [
            ("http", &self.api),
            ("https", &self.secure),
            ("http/prometheus", &self.metrics),
            ("https/prometheus", &self.secure_metrics),
            ("http/web-mqtt", &self.web_mqtt),
        ];
        all.into_iter()
            .flat_map(|(name, listeners)| listeners.iter().map(move |one| (name, one.address().clone())))
    }
}

/// Binds the addresses.
pub(crate) fn bind(loaded: &Loaded) -> Result<Taken<Bound>, String> {
    let take = |of: &Optional, addresses: &[Address]| {
        let mut sockets = Vec::new();
        for address in addresses {
            let bound = posthouse_sockets::bind(address, loaded.settings.server.socket_mode);
            sockets.extend(of.unless_in_use(loaded, address, bound)?);
        }
        Ok::<_, String>(sockets)
    };
    let Settings { http, metrics, mqtt, .. } = &loaded.settings;
    Ok(Taken {
        api: take(&API, &http.listeners)?,
        secure: take(&API_WITH_TLS, &http.tls_listeners)?,
        metrics: take(&METRICS, &metrics.listeners)?,
        secure_metrics: take(&METRICS_WITH_TLS, &metrics.tls_listeners)?,
        web_mqtt: take(&WEB_MQTT, &mqtt.web_listeners)?,
    })
}

/// Listens on the sockets from [`bind`].
pub(crate) fn listen(loaded: &Loaded, taken: Taken<Bound>) -> Result<Taken<Listener>, String> {
    let listen = |of: &Optional, sockets: Vec<Bound>| {
        let mut listeners = Vec::new();
        for socket in sockets {
            let address = socket.address().clone();
            listeners.extend(of.unless_in_use(loaded, &address, socket.listen(BACKLOG))?);
        }
        Ok::<_, String>(listeners)
    };
    Ok(Taken {
        api: listen(&API, taken.api)?,
        secure: listen(&API_WITH_TLS, taken.secure)?,
        metrics: listen(&METRICS, taken.metrics)?,
        secure_metrics: listen(&METRICS_WITH_TLS, taken.secure_metrics)?,
        web_mqtt: listen(&WEB_MQTT, taken.web_mqtt)?,
    })
}

/// Serves the API; none on a standalone broker without a listener. `others` are the listeners of other protocols;
/// `web_sockets` accepts their clients over WebSocket.
pub(crate) fn serve(
    broker: &Arc<Broker>,
    loaded: &Loaded,
    (taken, tls): (Taken<Listener>, Option<Arc<Tls>>),
    (endpoints, web_sockets): (&[(&'static str, Address)], WebSockets),
    places: Places,
    backups: Arc<Backups>,
) -> Result<Option<HttpServer>, String> {
    let Taken { api, secure, metrics, secure_metrics, web_mqtt } = taken;
    // The other nodes of a cluster need the handlers of this one.
    if !broker.is_in_cluster()
        && [&api, &secure, &metrics, &secure_metrics, &web_mqtt].iter().all(|listeners| listeners.is_empty())
    {
        return Ok(None);
    }
    let server = &loaded.settings.server;
    let facts = Facts {
        backups,
        version: env!("CARGO_PKG_VERSION"),
        rabbitmq_version: COMPATIBLE_VERSION,
        listeners: endpoints
            .iter()
            .cloned()
            .map(|(protocol, address)| ListenerFacts { protocol, address })
            .collect(),
        log: logging::recent(),
        data_dir: (server.storage == Storage::Log).then(|| absolute(&server.data_dir)),
        max_sockets: places.sockets,
        max_connections: places.http,
        proxies: Proxies {
            api: loaded.settings.http.proxy_protocol,
            metrics: loaded.settings.metrics.proxy_protocol,
            web_sockets: loaded.settings.mqtt.web_proxy_protocol,
        },
        tls,
        web_sockets,
        site: Site {
            path_prefix: loaded.settings.http.path_prefix.clone(),
            cors_origins: loaded.settings.http.cors_allow_origins.clone(),
        },
        sign_on: identity::sign_on(&loaded.settings)?,
    };
    let listeners = Listeners { api, secure, metrics, secure_metrics, web_sockets: web_mqtt };
    let started = HttpServer::start(broker.clone(), facts, listeners);
    started.map(Some).map_err(|problem| format!("cannot start the HTTP API: {problem}"))
}
