//! The table of listeners, and their sockets.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use posthouse_management::http::server::{HttpListener, Service as Http};
use posthouse_net::listen::{Listener, ListenerSettings};
use posthouse_sockets::{Address, Bound};
use posthouse_tls::server::Tls;

use crate::config::{Loaded, NamedListener, Settings};

/// Connections of HTTP that wait to be accepted.
const HTTP_BACKLOG: i32 = 128;

/// A protocol with listeners of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Own {
    Amqp,
    Mqtt,
    Stream,
    Stomp,
    OpenWire,
    Kafka,
}

/// Who accepts the clients of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Service {
    Own(Own),
    Http(Http),
}

/// One kind of listener.
struct Kind {
    /// The section and the key of its addresses.
    setting: (&'static str, &'static str),
    flag: &'static str,
    addresses: fn(&Settings) -> &Vec<Address>,
    service: Service,
    is_secure: bool,
    /// Its name where the broker says that it listens.
    title: &'static str,
    /// RabbitMQ's name for it.
    endpoint: &'static str,
    /// If the broker can do without it while its default port is in use: what is off then, for the log.
    optional: Option<&'static str>,
}

const KINDS: &[Kind] = &[
    Kind {
        setting: ("amqp", "listeners"),
        flag: "--amqp",
        addresses: |settings| &settings.amqp.listeners,
        service: Service::Own(Own::Amqp),
        is_secure: false,
        title: "AMQP 0-9-1",
        endpoint: "amqp",
        optional: None,
    },
    Kind {
        setting: ("amqp", "tls_listeners"),
        flag: "--amqps",
        addresses: |settings| &settings.amqp.tls_listeners,
        service: Service::Own(Own::Amqp),
        is_secure: true,
        title: "AMQP 0-9-1 with TLS",
        endpoint: "amqp/ssl",
        optional: None,
    },
    Kind {
        setting: ("mqtt", "listeners"),
        flag: "--mqtt",
        addresses: |settings| &settings.mqtt.listeners,
        service: Service::Own(Own::Mqtt),
        is_secure: false,
        title: "MQTT",
        endpoint: "mqtt",
        optional: Some("MQTT"),
    },
    Kind {
        setting: ("mqtt", "tls_listeners"),
        flag: "--mqtts",
        addresses: |settings| &settings.mqtt.tls_listeners,
        service: Service::Own(Own::Mqtt),
        is_secure: true,
        title: "MQTT with TLS",
        endpoint: "mqtt/ssl",
        optional: Some("MQTT with TLS"),
    },
    Kind {
        setting: ("stream", "listeners"),
        flag: "--stream",
        addresses: |settings| &settings.stream.listeners,
        service: Service::Own(Own::Stream),
        is_secure: false,
        title: "the stream protocol",
        endpoint: "stream",
        optional: None,
    },
    Kind {
        setting: ("stream", "tls_listeners"),
        flag: "--stream-tls",
        addresses: |settings| &settings.stream.tls_listeners,
        service: Service::Own(Own::Stream),
        is_secure: true,
        title: "the stream protocol with TLS",
        endpoint: "stream/ssl",
        optional: None,
    },
    Kind {
        setting: ("stomp", "listeners"),
        flag: "--stomp",
        addresses: |settings| &settings.stomp.listeners,
        service: Service::Own(Own::Stomp),
        is_secure: false,
        title: "STOMP",
        endpoint: "stomp",
        optional: None,
    },
    Kind {
        setting: ("stomp", "tls_listeners"),
        flag: "--stomps",
        addresses: |settings| &settings.stomp.tls_listeners,
        service: Service::Own(Own::Stomp),
        is_secure: true,
        title: "STOMP with TLS",
        endpoint: "stomp/ssl",
        optional: None,
    },
    Kind {
        setting: ("openwire", "listeners"),
        flag: "--openwire",
        addresses: |settings| &settings.openwire.listeners,
        service: Service::Own(Own::OpenWire),
        is_secure: false,
        title: "OpenWire",
        endpoint: "openwire",
        optional: None,
    },
    Kind {
        setting: ("openwire", "tls_listeners"),
        flag: "--openwire-tls",
        addresses: |settings| &settings.openwire.tls_listeners,
        service: Service::Own(Own::OpenWire),
        is_secure: true,
        title: "OpenWire with TLS",
        endpoint: "openwire/ssl",
        optional: None,
    },
    Kind {
        setting: ("kafka", "listeners"),
        flag: "--kafka",
        addresses: |settings| &settings.kafka.listeners,
        service: Service::Own(Own::Kafka),
        is_secure: false,
        title: "Kafka",
        endpoint: "kafka",
        optional: None,
    },
    Kind {
        setting: ("kafka", "tls_listeners"),
        flag: "--kafkas",
        addresses: |settings| &settings.kafka.tls_listeners,
        service: Service::Own(Own::Kafka),
        is_secure: true,
        title: "Kafka with TLS",
        endpoint: "kafka/ssl",
        optional: None,
    },
    Kind {
        setting: ("http", "listeners"),
        flag: "--http",
        addresses: |settings| &settings.http.listeners,
        service: Service::Http(Http::Api),
        is_secure: false,
        title: "HTTP",
        endpoint: "http",
        optional: Some("the HTTP API"),
    },
    Kind {
        setting: ("http", "tls_listeners"),
        flag: "--https",
        addresses: |settings| &settings.http.tls_listeners,
        service: Service::Http(Http::Api),
        is_secure: true,
        title: "HTTPS",
        endpoint: "https",
        optional: Some("the HTTP API with TLS"),
    },
    Kind {
        setting: ("metrics", "listeners"),
        flag: "--metrics",
        addresses: |settings| &settings.metrics.listeners,
        service: Service::Http(Http::Metrics),
        is_secure: false,
        title: "metrics",
        endpoint: "http/prometheus",
        optional: Some("the listener for metrics"),
    },
    Kind {
        setting: ("metrics", "tls_listeners"),
        flag: "--metrics-tls",
        addresses: |settings| &settings.metrics.tls_listeners,
        service: Service::Http(Http::Metrics),
        is_secure: true,
        title: "metrics with TLS",
        endpoint: "https/prometheus",
        optional: Some("the listener for metrics with TLS"),
    },
    Kind {
        setting: ("mqtt", "web_listeners"),
        flag: "--web-mqtt",
        addresses: |settings| &settings.mqtt.web_listeners,
        service: Service::Http(Http::WebSocket),
        is_secure: false,
        title: "MQTT by WebSocket",
        endpoint: "http/web-mqtt",
        optional: Some("the listener for MQTT by WebSocket"),
    },
    Kind {
        setting: ("stomp", "web_listeners"),
        flag: "--web-stomp",
        addresses: |settings| &settings.stomp.web_listeners,
        service: Service::Http(Http::WebStomp),
        is_secure: false,
        title: "STOMP by WebSocket",
        endpoint: "http/web-stomp",
        optional: None,
    },
    Kind {
        setting: ("kafka", "registry_listeners"),
        flag: "kafka.registry_listeners",
        addresses: |settings| &settings.kafka.registry_listeners,
        service: Service::Http(Http::Registry),
        is_secure: false,
        title: "the schema registry",
        endpoint: "http/registry",
        optional: None,
    },
    Kind {
        setting: ("kafka", "registry_tls_listeners"),
        flag: "kafka.registry_tls_listeners",
        addresses: |settings| &settings.kafka.registry_tls_listeners,
        service: Service::Http(Http::Registry),
        is_secure: true,
        title: "the schema registry with TLS",
        endpoint: "https/registry",
        optional: None,
    },
];

impl Service {
    /// Whether its connections begin with a header of the PROXY protocol.
    fn is_proxied(self, settings: &Settings) -> bool {
        match self {
            Self::Own(Own::Amqp) => settings.amqp.proxy_protocol,
            Self::Own(Own::Mqtt) => settings.mqtt.proxy_protocol,
            Self::Own(Own::Stream) => settings.stream.proxy_protocol,
            Self::Own(Own::Stomp) => settings.stomp.proxy_protocol,
            Self::Own(Own::OpenWire) => settings.openwire.proxy_protocol,
            Self::Own(Own::Kafka) => settings.kafka.proxy_protocol,
            Self::Http(Http::WebStomp) => settings.stomp.web_proxy_protocol,
            Self::Http(Http::Api | Http::Registry) => settings.http.proxy_protocol,
            Self::Http(Http::Metrics) => settings.metrics.proxy_protocol,
            Self::Http(Http::WebSocket) => settings.mqtt.web_proxy_protocol,
        }
    }
}

fn configured(settings: &Settings) -> impl Iterator<Item = &'static Kind> {
    KINDS
        .iter()
        .filter(|kind| !(kind.addresses)(settings).is_empty() || kind.named(settings).next().is_some())
}

/// Whether any listener has TLS.
pub(super) fn any_secure(settings: &Settings) -> bool {
    configured(settings).any(|kind| kind.is_secure)
}

/// Whether any listener speaks HTTP.
pub(super) fn any_http(settings: &Settings) -> bool {
    configured(settings).any(|kind| matches!(kind.service, Service::Http(_)))
}

/// Bound addresses. Clients are refused until the broker listens.
pub(super) struct Sockets(Vec<(&'static Kind, Bound, Option<NamedListener>)>);

/// A listener, with its settings if it is one of `named_listeners`.
pub(super) type MaybeNamed = (Listener, Option<NamedListener>);

/// Sockets that listen.
#[derive(Default)]
pub(super) struct Listeners {
    own: Vec<(Own, MaybeNamed)>,
    pub(super) http: Vec<HttpListener>,
    /// The addresses of all, with their titles.
    pub(super) titles: Vec<(&'static str, Address)>,
    /// The same with RabbitMQ's names.
    pub(super) endpoints: Vec<(&'static str, Address)>,
}

impl Sockets {
    /// Binds all configured addresses.
    pub(super) fn take(loaded: &Loaded) -> Result<Self, String> {
        let mut sockets = Vec::new();
        for kind in KINDS {
            for address in (kind.addresses)(&loaded.settings) {
                let bound = posthouse_sockets::bind(address, loaded.settings.server.socket_mode);
                sockets.extend(kind.unless_in_use(loaded, address, bound)?.map(|bound| (kind, bound, None)));
            }
            for named in kind.named(&loaded.settings) {
                let bound = posthouse_sockets::bind(&named.address, loaded.settings.server.socket_mode);
                let bound = bound.map_err(|problem| kind.cannot_listen_by_name(&named.address, &problem))?;
                sockets.push((kind, bound, Some(named.clone())));
            }
        }
        Ok(Self(sockets))
    }

    /// Listens on all of them.
    pub(super) fn listen(self, loaded: &Loaded, tls: Option<&Arc<Tls>>) -> Result<Listeners, String> {
        let mut listeners = Listeners::default();
        for (kind, bound, named) in self.0 {
            let (address, tls) = (bound.address().clone(), tls.filter(|_| kind.is_secure).cloned());
            let (proxy_protocol, is_named) = (kind.service.is_proxied(&loaded.settings), named.is_some());
            let listens = match kind.service {
                Service::Own(protocol) => {
                    let handshake_timeout = loaded.settings.amqp.handshake_timeout;
                    let listener =
                        Listener::new(bound, ListenerSettings { tls, proxy_protocol, handshake_timeout });
                    listener.map(|listener| {
                        let address = listener.address().clone();
                        listeners.own.push((protocol, (listener, named)));
                        address
                    })
                }
                Service::Http(service) => bound.listen(HTTP_BACKLOG).map(|socket| {
                    let address = socket.address().clone();
                    listeners.http.push(HttpListener { socket, service, tls, proxy_protocol });
                    address
                }),
            };
            if let (true, Err(problem)) = (is_named, &listens) {
                return Err(kind.cannot_listen_by_name(&address, problem));
            }
            // Port 0 becomes a real one only now.
            if let Some(address) = kind.unless_in_use(loaded, &address, listens)? {
                listeners.titles.push((kind.title, address.clone()));
                listeners.endpoints.push((kind.endpoint, address));
            }
        }
        Ok(listeners)
    }
}

impl Listeners {
    /// Takes the listeners of a protocol.
    pub(super) fn take(&mut self, protocol: Own) -> Vec<Listener> {
        self.take_with_names(protocol).into_iter().map(|(listener, _)| listener).collect()
    }

    /// Takes the listeners of a protocol that may have named ones.
    pub(super) fn take_with_names(&mut self, protocol: Own) -> Vec<MaybeNamed> {
        self.own.extract_if(.., |(own, _)| *own == protocol).map(|(_, listener)| listener).collect()
    }

    /// Whether a protocol has a listener: its own, or the one for it by WebSocket.
    pub(super) fn speak(&self, protocol: Own, by_web_socket: Http) -> bool {
        self.own.iter().any(|(own, _)| *own == protocol)
            || self.http.iter().any(|it| it.service == by_web_socket)
    }
}

impl Kind {
    fn named<'a>(&self, settings: &'a Settings) -> impl Iterator<Item = &'a NamedListener> {
        let of_protocol: &[_] = match self.service {
            Service::Own(Own::Kafka) => &settings.kafka.named_listeners,
            Service::Own(Own::Stream) => &settings.stream.named_listeners,
            _ => &[],
        };
        of_protocol.iter().filter(|named| named.is_secure == self.is_secure)
    }

    fn cannot_listen_by_name(&self, address: &Address, problem: &io::Error) -> String {
        cannot_listen(address, &format!("{}.named_listeners", self.setting.0), problem)
    }

    /// Skips an optional listener if its default port is in use, possibly by another broker on this machine.
    fn unless_in_use<T>(
        &self,
        loaded: &Loaded,
        address: &Address,
        taken: io::Result<T>,
    ) -> Result<Option<T>, String> {
        let Self { setting: (section, key), flag, .. } = self;
        match (taken, self.optional) {
            (Ok(taken), _) => Ok(Some(taken)),
            (Err(problem), Some(purpose))
                if problem.kind() == ErrorKind::AddrInUse && !loaded.is_set(section, key) =>
            {
                tracing::warn!(%address, "{purpose} is off: its port is in use; choose another one with {flag}");
                Ok(None)
            }
            (Err(problem), _) => Err(cannot_listen(address, flag, &problem)),
        }
    }
}

/// Explains why an address cannot be listened on and how to fix it; `flag` selects another address.
pub(crate) fn cannot_listen(address: &Address, flag: &str, problem: &io::Error) -> String {
    let cure = match (problem.kind(), address) {
        (ErrorKind::AddrInUse, Address::Tcp(address)) => {
            let other = SocketAddr::new(address.ip(), address.port().checked_add(1).unwrap_or(5672));
            format!("; stop the program that uses it, or choose another port: {flag} {other}")
        }
        (ErrorKind::AddrInUse, Address::Unix(_)) => format!("; stop it, or choose another path with {flag}"),
        (ErrorKind::AddrNotAvailable, _) => "; this machine has no such address".to_owned(),
        (ErrorKind::PermissionDenied, Address::Tcp(_)) => {
            "; ports below 1024 need CAP_NET_BIND_SERVICE".to_owned()
        }
        _ => String::new(),
    };
    format!("cannot listen on {address}: {problem}{cure}")
}
