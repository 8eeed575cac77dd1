//! The columns of `list_mqtt_connections` that only a session knows.

use posthouse_mqtt::property::Value;
use serde_json::json;

use super::Session;
use crate::opening::connect_bytes::ConnectBytes;

/// How many bytes of memory a session spends on its client's user properties.
const USER_PROPERTY_BYTES_MAX: usize = 2048;

/// Returns the first user properties of a CONNECT packet.
pub(super) fn user_properties(connect: &ConnectBytes) -> Vec<(String, String)> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    let Ok(connect) = connect.read() else { return pairs };
    for (_, property) in connect.properties.iter() {
        let Value::Pair(name, value) = property else { continue };
        bytes += size_of::<(String, String)>() + name.len() + value.len();
        if bytes > USER_PROPERTY_BYTES_MAX {
            break;
        }
        pairs.push((name.to_owned(), value.to_owned()));
    }
    pairs
}

impl Session {
    pub(super) fn columns(&self) -> Vec<(&'static str, serde_json::Value)> {
        let will = self.connect.as_ref().and_then(|connect| connect.read().ok()?.will);
        // Listings are not audited, so they show no payload.
        let will =
            will.map(|will| json!({"topic": will.topic, "qos": will.qos as u8, "retain": will.retain}));
        vec![
            ("exchange", self.mqtt.settings.exchange.as_str().into()),
            ("user_property", json!(*self.user_properties)),
            ("will_msg", will.into()),
        ]
    }
}
