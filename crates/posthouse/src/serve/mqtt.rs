//! The listeners for MQTT.

use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_server::mqtt::{Mqtt, MqttSettings, SessionLimits};
use posthouse_server::net::listen::{Listener, ListenerSettings, Server};
use posthouse_sockets::Bound;
use posthouse_tls::server::Tls;

use crate::config::{Loaded, Settings};
use crate::serve::optional::Optional;

const PLAIN: Optional = Optional { section: "mqtt", key: "listeners", flag: "--mqtt", purpose: "MQTT" };
const SECURE: Optional =
    Optional { section: "mqtt", key: "tls_listeners", flag: "--mqtts", purpose: "MQTT with TLS" };

/// Bound addresses, and whether each uses TLS. Clients are refused until the broker listens.
pub(crate) type Taken = Vec<(Bound, bool)>;

/// Binds the addresses.
pub(crate) fn bind(loaded: &Loaded) -> Result<Taken, String> {
    let Settings { mqtt, server, .. } = &loaded.settings;
    let mut taken = Vec::new();
    for (of, addresses, is_secure) in [(&PLAIN, &mqtt.listeners, false), (&SECURE, &mqtt.tls_listeners, true)]
    {
        for address in addresses {
            let bound = posthouse_sockets::bind(address, server.socket_mode);
            taken.extend(of.unless_in_use(loaded, address, bound)?.map(|bound| (bound, is_secure)));
        }
    }
    Ok(taken)
}

/// Listens on the sockets from [`bind`].
pub(crate) fn listen(loaded: &Loaded, taken: Taken, tls: Option<&Arc<Tls>>) -> Result<Vec<Listener>, String> {
    let Settings { amqp, mqtt, .. } = &loaded.settings;
    let mut listeners = Vec::new();
    for (bound, is_secure) in taken {
        let settings = ListenerSettings {
            tls: tls.filter(|_| is_secure).cloned(),
            proxy_protocol: mqtt.proxy_protocol,
            handshake_timeout: amqp.handshake_timeout,
        };
        let (of, address) = (if is_secure { &SECURE } else { &PLAIN }, bound.address().clone());
        listeners.extend(of.unless_in_use(loaded, &address, Listener::new(bound, settings))?);
    }
    Ok(listeners)
}

/// Starts the configured bridges.
pub(crate) fn bridge(server: &mut Server, mqtt: &Arc<Mqtt>, settings: &Settings) -> Result<(), String> {
    for bridge in &settings.bridges {
        let mut bridge = bridge.clone();
        if let Some(tls) = &bridge.tls {
            // The files are read again for each connection; load them now to report errors at start.
            tls.load().map_err(|problem| format!("bridge.{}: {problem}", bridge.name))?;
        }
        if bridge.client_id.is_empty() {
            let node = &mqtt.broker().settings().node_name;
            let host = node.split_once('@').map_or(&**node, |(_, host)| host);
            bridge.client_id = format!("{}.{host}", bridge.name);
        }
        server.bridge(mqtt, bridge);
    }
    Ok(())
}

/// Creates the state shared by all MQTT clients.
pub(crate) fn open(broker: &Arc<Broker>, settings: &Settings) -> Arc<Mqtt> {
    let mqtt = &settings.mqtt;
    let settings = MqttSettings {
        vhost: mqtt.vhost.clone(),
        exchange: mqtt.exchange.clone(),
        certified_client_id: mqtt.ssl_cert_client_id_from.is_some(),
        max_session_expiry_s: u32::try_from(mqtt.max_session_expiry.as_secs()).unwrap_or(u32::MAX),
        allow_anonymous: mqtt.allow_anonymous,
        ignore_colons_in_username: mqtt.ignore_colons_in_username,
        disconnect_on_unauthorized: mqtt.disconnect_on_unauthorized,
        prefetch: mqtt.prefetch,
        receive_maximum: mqtt.receive_maximum,
        topic_alias_maximum: mqtt.topic_alias_maximum,
        durable_queue_type: mqtt.durable_queue_type,
        max_retained_messages: mqtt.max_retained_messages,
        max_retained_bytes: mqtt.max_retained_bytes,
        session_limits: SessionLimits {
            messages: mqtt.max_session_messages,
            bytes: Some(mqtt.max_session_bytes),
            overflow: mqtt.session_overflow,
        },
    };
    Mqtt::new(broker.clone(), settings)
}
