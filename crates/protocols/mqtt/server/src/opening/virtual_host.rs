//! Which virtual host a client gets. As in RabbitMQ, the first of these that names one decides:
//!
//! 1. the user name, `VHOST:USER`, unless `mqtt.ignore_colons_in_username` is set
//! 2. the global parameter `mqtt_default_vhosts`, an object of virtual hosts by the user in the client's certificate
//! 3. the global parameter `mqtt_port_to_vhost_mapping`, an object of virtual hosts by the port that the client has
//!    connected to
//! 4. the setting `mqtt.vhost`

use posthouse_node::broker::Broker;

use crate::shared::MqttSettings;

const BY_CERTIFICATE: &str = "mqtt_default_vhosts";
const BY_PORT: &str = "mqtt_port_to_vhost_mapping";

/// Facts about a client that are known before login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    /// The user whom the client's certificate names.
    pub(crate) certified: Option<String>,
    /// The port that it has connected to, and the listener's, which is another one behind a proxy.
    pub(crate) ports: [Option<u16>; 2],
}

/// Splits a user name into a virtual host, if it names one, and the user.
pub(crate) fn split<'a>(settings: &MqttSettings, name: &'a str) -> (Option<&'a str>, &'a str) {
    match name.rsplit_once(':').filter(|_| !settings.ignore_colons_in_username) {
        Some((vhost, user)) => (Some(vhost), user),
        None => (None, name),
    }
}

/// Returns the virtual host of a client whose user name does not include one.
pub(crate) fn of(broker: &Broker, origin: &Origin, default: &str) -> String {
    let find = |parameter, key: &str| {
        let found = broker.parameters().look(parameter, |map| Some(map.get(key)?.as_str()?.to_owned()));
        found.flatten()
    };
    let by_certificate = origin.certified.as_deref().and_then(|user| find(BY_CERTIFICATE, user));
    let by_port = || origin.ports.iter().flatten().find_map(|port| find(BY_PORT, &port.to_string()));
    by_certificate.or_else(by_port).unwrap_or_else(|| default.to_owned())
}

#[cfg(test)]
mod tests {
    use posthouse_node::actions::parameters::set_global_parameter;
    use posthouse_node::test_broker::broker;
    use serde_json::json;

    use super::*;

    #[test]
    fn certificates_come_before_ports_and_ports_before_the_default() {
        let broker = broker();
        let known = Origin { certified: Some("CN=ann".to_owned()), ports: [Some(8883), Some(1883)] };
        assert_eq!(of(&broker, &known, "/"), "/");
        set_global_parameter(&broker, BY_PORT, json!({"1883": "by-port"})).unwrap();
        assert_eq!(of(&broker, &known, "/"), "by-port");
        set_global_parameter(&broker, BY_CERTIFICATE, json!({"CN=ann": "by-certificate"})).unwrap();
        assert_eq!(of(&broker, &known, "/"), "by-certificate");
        assert_eq!(of(&broker, &Origin { ports: [Some(1884), None], ..Origin::default() }, "/"), "/");
    }
}
