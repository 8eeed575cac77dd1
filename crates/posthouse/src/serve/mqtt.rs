//! The state that MQTT clients share, and the bridges.

use std::sync::Arc;

use posthouse_mqtt_server::{Mqtt, MqttSettings, SessionLimits};
use posthouse_net::listen::Server;
use posthouse_node::broker::Broker;
use posthouse_runtime::Parts;

use crate::config::Settings;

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
        posthouse_mqtt_server::bridge(server, mqtt, bridge);
    }
    Ok(())
}

/// Creates the state shared by all MQTT clients.
pub(crate) fn open(broker: &Arc<Broker>, parts: &Parts, settings: &Settings) -> Arc<Mqtt> {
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
    Mqtt::new(broker.clone(), parts.statistics.clone(), settings)
}
