//! The server's properties, and those of clients that change its behaviour, in `connection.start` and
//! `connection.start-ok`.

use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_model::field::{FieldTable, FieldValue};

/// A property that both sides give as `true`: the client that it is a shovel or a federation link, the server that it
/// knows of those. The end of a link's channel is then no failed delivery, and the link is told which of its messages
/// are [invalid](crate::messages::invalid).
pub(super) const LINKS: &str = "posthouse_links";

/// The server's capabilities: RabbitMQ's list.
const SERVER_CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// Returns the server's properties. `version` is the broker's own.
pub fn server_properties(cluster_name: &str, version: &str) -> FieldTable {
    let text = |key: &str, value: &str| (key.to_owned(), FieldValue::string(value));
    FieldTable(vec![
        ("capabilities".into(), capabilities(&SERVER_CAPABILITIES)),
        text("cluster_name", cluster_name),
        text("copyright", "Copyright (c) the Posthouse authors"),
        text("information", "Licensed under the Apache License 2.0"),
        text("platform", "Rust"),
        text("product", "Posthouse"),
        text("version", COMPATIBLE_VERSION),
        text("posthouse_version", version),
        (LINKS.into(), FieldValue::Bool(true)),
    ])
}

/// The client properties that change the server's behaviour.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientTraits {
    /// Wants `connection.blocked` and `connection.unblocked`.
    pub connection_blocked: bool,
    /// Wants `basic.cancel` when its consumer ends.
    pub consumer_cancel_notify: bool,
    /// Wants `connection.close` when its login is refused.
    pub authentication_failure_close: bool,
    /// Understands `basic.nack` as a negative confirm.
    pub basic_nack: bool,
    /// Expects `basic.qos` without `global` to change the prefetch of existing consumers too, as in the specification.
    /// This is py-amqp: its users (kombu, Celery) send `global` only to a broker named RabbitMQ.
    pub qos_of_specification: bool,
    /// Is a shovel or a federation link of this product.
    pub is_link: bool,
    /// The client's name for this connection.
    pub connection_name: Option<String>,
}

impl ClientTraits {
    /// Reads the client's properties; what is missing or of another type is off.
    pub fn read(properties: &FieldTable) -> Self {
        let can = |name: &str| match properties.get("capabilities") {
            Some(FieldValue::Table(list)) => list.get(name) == Some(&FieldValue::Bool(true)),
            _ => false,
        };
        Self {
            connection_blocked: can("connection.blocked"),
            consumer_cancel_notify: can("consumer_cancel_notify"),
            authentication_failure_close: can("authentication_failure_close"),
            basic_nack: can("basic.nack"),
            qos_of_specification: properties.get("product").and_then(FieldValue::as_str) == Some("py-amqp"),
            is_link: properties.get(LINKS) == Some(&FieldValue::Bool(true)),
            connection_name: properties
                .get("connection_name")
                .and_then(FieldValue::as_str)
                .map(str::to_owned),
        }
    }
}

pub(super) fn capabilities(names: &[&str]) -> FieldValue {
    FieldValue::Table(FieldTable(
        names.iter().map(|name| ((*name).to_owned(), FieldValue::Bool(true))).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_properties_satisfy_clients_that_compare_versions() {
        let table = server_properties("posthouse@host", "0.1.0");
        let text = |key| table.get(key).and_then(FieldValue::as_str);
        assert_eq!((text("product"), text("version")), (Some("Posthouse"), Some("4.4.0")));
        assert_eq!(
            (text("posthouse_version"), text("cluster_name")),
            (Some("0.1.0"), Some("posthouse@host"))
        );
        let Some(FieldValue::Table(capabilities)) = table.get("capabilities") else {
            panic!("no capabilities")
        };
        assert_eq!(capabilities.0.len(), 9);
        assert!(capabilities.0.iter().all(|(_, value)| *value == FieldValue::Bool(true)));
    }

    #[test]
    fn client_capabilities_are_read() {
        let asked_for =
            ["basic.nack", "consumer_cancel_notify", "connection.blocked", "authentication_failure_close"];
        let traits = ClientTraits::read(&FieldTable(vec![
            ("capabilities".into(), capabilities(&asked_for)),
            ("connection_name".into(), FieldValue::string("bench")),
        ]));
        assert!(traits.connection_blocked && traits.consumer_cancel_notify && traits.basic_nack);
        assert!(traits.authentication_failure_close);
        assert_eq!(traits.connection_name.as_deref(), Some("bench"));
        assert!(!traits.qos_of_specification);
        let python = FieldTable(vec![("product".into(), FieldValue::string("py-amqp"))]);
        assert!(ClientTraits::read(&python).qos_of_specification);
        assert_eq!(ClientTraits::read(&FieldTable::default()), ClientTraits::default());
        let wrong = FieldTable(vec![("capabilities".into(), FieldValue::I32(1))]);
        assert_eq!(ClientTraits::read(&wrong), ClientTraits::default());
    }
}
