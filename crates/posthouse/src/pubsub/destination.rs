//! Where messages go to or come from: a topic, a queue, or an exchange with a routing key.

use clap::Args;
use posthouse_model::text::topic_keys;

use posthouse_client::uri::Protocol;

/// The exchange of topics, for programs that do not speak MQTT.
const TOPICS: &str = "amq.topic";

/// Flags that name the destination or source.
#[derive(Args, Clone, Default, Debug)]
pub(super) struct PlaceArgs {
    /// An MQTT topic, or a filter with + and #; also works by AMQP and HTTP
    #[arg(short, long, value_name = "TOPIC", conflicts_with_all = ["queue", "exchange", "key"])]
    pub(super) topic: Vec<String>,
    /// A topic of Kafka, by the HTTP API of Posthouse
    #[arg(short = 'T', long, value_name = "NAME", group = "keyed", conflicts_with_all = ["topic", "queue"])]
    pub(super) kafka_topic: Option<String>,
    /// Only this partition of --kafka-topic
    #[arg(long, value_name = "N", conflicts_with_all = ["topic", "queue", "exchange"])]
    pub(super) partition: Option<u32>,
    /// A queue
    #[arg(long, value_name = "NAME", conflicts_with_all = ["exchange", "key"])]
    pub(super) queue: Option<String>,
    /// An exchange
    #[arg(short, long, value_name = "NAME", group = "keyed")]
    exchange: Option<String>,
    /// The routing key, the key of the binding, or the key of the records
    #[arg(short, long, value_name = "KEY", requires = "keyed")]
    pub(super) key: Option<String>,
}

/// An exchange and a key there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Route {
    /// The exchange, empty for the default one.
    pub(super) exchange: String,
    /// The key.
    pub(super) key: String,
    /// Whether an unroutable message is an error. Topics may have no subscriber.
    pub(super) mandatory: bool,
}

impl PlaceArgs {
    /// Returns the topics or filters, for MQTT.
    pub(super) fn topics(&self) -> Result<&[String], String> {
        if !self.topic.is_empty() {
            return Ok(&self.topic);
        }
        let hint = self
            .queue
            .as_ref()
            .map(|queue| format!("; the topic of a queue of Posthouse is '$queue/{queue}'"));
        Err(format!("expected --topic with MQTT{}", hint.unwrap_or_default()))
    }

    /// Returns the equivalent exchanges and routing keys, for AMQP and HTTP.
    pub(super) fn routes(&self) -> Vec<Route> {
        if let Some(queue) = &self.queue {
            return vec![Route { exchange: String::new(), key: queue.clone(), mandatory: true }];
        }
        if let Some(exchange) = &self.exchange {
            let key = self.key.clone().unwrap_or_default();
            return vec![Route { exchange: exchange.clone(), key, mandatory: true }];
        }
        let of_topic = |topic: &String| Route {
            exchange: TOPICS.into(),
            key: topic_keys::translate(topic),
            mandatory: false,
        };
        self.topic.iter().map(of_topic).collect()
    }

    /// Refuses a command that names no destination, or one that the protocol does not support.
    pub(super) fn check(&self, protocol: Protocol) -> Result<(), String> {
        if self.kafka_topic.is_some() {
            let expected = || "--kafka-topic: expected an http:// or https:// address".to_owned();
            return (protocol == Protocol::Http).then_some(()).ok_or_else(expected);
        }
        if protocol == Protocol::Mqtt {
            return self.topics().map(drop);
        }
        match self.routes().iter().map(|route| route.key.len().max(route.exchange.len())).max() {
            None => Err("expected --topic, --queue or --exchange".to_owned()),
            Some(0..=255) => Ok(()),
            Some(bytes) => Err(format!(
                "expected a name or topic of at most 255 bytes, got {bytes}: only MQTT has longer topics"
            )),
        }
    }
}

/// Says once that a message to an MQTT topic has reached nobody, which is no error.
pub(super) fn warn_of_no_subscriber() {
    static SAID: std::sync::Once = std::sync::Once::new();
    let text = "nothing was stored, because this MQTT topic has no subscriber; for a topic of Kafka use -T";
    SAID.call_once(|| crate::cli::warn(format_args!("pub: {text}")));
}

/// Returns the topic of a message with this routing key.
pub(super) fn topic_of(exchange: &str, key: &str) -> String {
    if exchange == TOPICS { topic_keys::translate(key) } else { key.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_map_to_an_exchange_and_key_in_other_protocols() {
        let route = |exchange: &str, key: &str, mandatory| Route {
            exchange: exchange.to_owned(),
            key: key.to_owned(),
            mandatory,
        };
        let topic = vec!["a/+/#".to_owned(), "b".to_owned()];
        let place = PlaceArgs { topic, ..PlaceArgs::default() };
        assert_eq!(place.routes(), [route("amq.topic", "a.*.#", false), route("amq.topic", "b", false)]);
        let place = PlaceArgs { queue: Some("work".to_owned()), ..PlaceArgs::default() };
        assert_eq!(place.routes(), [route("", "work", true)]);
        let refusal = place.check(Protocol::Mqtt).unwrap_err();
        assert_eq!(refusal, "expected --topic with MQTT; the topic of a queue of Posthouse is '$queue/work'");
        let (exchange, key) = (Some("x".to_owned()), Some("k".to_owned()));
        assert_eq!(PlaceArgs { exchange, key, ..PlaceArgs::default() }.routes(), [route("x", "k", true)]);
        assert!(PlaceArgs::default().check(Protocol::Amqp).is_err());
    }

    #[test]
    fn topics_of_messages_are_those_that_were_published_to() {
        assert_eq!(topic_of("amq.topic", "a.b"), "a/b");
        assert_eq!(topic_of("", "a.b"), "a.b");
    }

    #[test]
    fn only_mqtt_takes_a_long_topic() {
        let place = |bytes| PlaceArgs { topic: vec!["t".repeat(bytes)], ..PlaceArgs::default() };
        assert_eq!(place(255).check(Protocol::Amqp), Ok(()));
        assert!(place(256).check(Protocol::Amqp).unwrap_err().contains("at most 255 bytes, got 256"));
        assert_eq!(place(256).check(Protocol::Mqtt), Ok(()));
    }
}
