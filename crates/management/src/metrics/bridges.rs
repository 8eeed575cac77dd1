//! Metrics of bridges to other MQTT brokers.

use posthouse_admin::mqtt::bridges::{self, BridgeRow};

use super::View;
use super::text::{Family, Kind, Text};

/// A metric and its value.
type Row = (Family, fn(&BridgeRow) -> u64);

const METRICS: [Row; 6] = [
    (family("mqtt_bridge_up", Kind::Gauge, "Whether the remote broker is connected"), |bridge| {
        u64::from(bridge.state == "running")
    }),
    (
        family("mqtt_bridge_messages", Kind::Gauge, "Messages not yet acknowledged by the remote broker"),
        |bridge| bridge.messages,
    ),
    (family("mqtt_bridge_sent_total", Kind::Counter, "Messages sent to the remote broker"), |bridge| {
        bridge.sent
    }),
    (
        family("mqtt_bridge_received_total", Kind::Counter, "Messages received from the remote broker"),
        |bridge| bridge.received,
    ),
    (
        family("mqtt_bridge_refused_total", Kind::Counter, "Messages permanently refused by either broker"),
        |bridge| bridge.refused,
    ),
    (
        family(
            "mqtt_bridge_dropped_total",
            Kind::Counter,
            "Messages for the remote broker that a limit dropped",
        ),
        |bridge| bridge.messages_dropped,
    ),
];

const fn family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, help }
}

/// Writes the bridge metrics, if any bridge is configured.
pub(super) fn write(text: &mut Text, view: &View) {
    let broker = &view.shared.broker;
    let bridges = bridges::list(broker.vhosts(), broker.connections());
    if bridges.is_empty() {
        return;
    }
    text.set_prefix("posthouse_");
    for (family, read) in METRICS {
        text.family(family);
        for bridge in &bridges {
            text.value(family.name, &[("bridge", &bridge.name)], read(bridge));
        }
    }
    text.set_prefix("rabbitmq_");
}
