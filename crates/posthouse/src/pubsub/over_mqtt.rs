//! Publishing and subscribing by MQTT.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use posthouse_model::field::FieldValue;
use posthouse_model::message::props::Properties;
use posthouse_mqtt::client::{Event, Message, Terms};
use posthouse_mqtt::packet::{Publish, Qos, SubscribeOptions, Version};
use posthouse_mqtt::property::{Property, PropertyWriter, Value};
use serde_json::{Map, Value as Json};

use super::access::Access;
use super::format::Arrived;
use super::pub_command::{PubArgs, Sender};
use super::sub_command::{Printer, SubArgs};
use posthouse_client::mqtt_client::{MqttClient, Wanted};
use posthouse_client::{PATIENCE, TICK};

/// Buffered packets are written once they reach this size.
const WRITE_BYTES: usize = 64 << 10;

/// A subscriber's keep-alive interval in seconds.
const KEEP_ALIVE_S: u16 = 60;

/// Connects. A session is kept for `expiry_s` after the connection.
fn connect(access: &Access, keep_alive_s: u16, expiry_s: u32) -> Result<(MqttClient, Terms)> {
    let (version, client_id) = (access.mqtt_version, &access.client_id);
    let wanted = Wanted { version, client_id, keep_alive_s, expiry_s, scram: access.scram };
    MqttClient::connect(&access.uri, &access.tls(), &wanted)
}

/// Publishes to a topic.
pub(super) struct Publisher {
    client: MqttClient,
    topic: String,
    qos: Qos,
    retain: bool,
    properties: Vec<u8>,
}

impl Publisher {
    /// Connects. The properties are as [`encode`] writes them.
    pub(super) fn open(args: &PubArgs, properties: Vec<u8>) -> Result<Self> {
        let (client, terms) = connect(&args.access, 0, 0)?;
        if args.access.qos > terms.qos_max {
            bail!("expected --qos {} at most, which is the broker's maximum", terms.qos_max as u8);
        }
        if args.retain && !terms.retains {
            bail!("the broker retains no messages");
        }
        let topic = args.place.topic.first().cloned().unwrap_or_default();
        posthouse_mqtt::topic::check_name(&topic)?;
        // MQTT does not tell whether anyone has got a message, and such a name may be meant for Kafka.
        if !args.retain && !topic.contains('/') && std::io::IsTerminal::is_terminal(&std::io::stderr()) {
            let text = "is an MQTT topic, which stores only for its subscribers; for a topic of Kafka use -T";
            crate::cli::warn(format_args!("pub: '{topic}' {text}"));
        }
        let (qos, retain) = (args.access.qos, args.retain);
        Ok(Self { client, topic, qos, retain, properties })
    }
}

/// Waits until at most `at_most` messages are in flight.
fn take_answers(client: &mut MqttClient, at_most: usize) -> Result<()> {
    client.flush()?;
    client.until(PATIENCE, |client, event, _| match event {
        Event::Acknowledged { number, reason } if reason.is_error() => {
            bail!("the broker refused message {}: {reason}", number + 1)
        }
        _ => Ok(client.unacknowledged() <= at_most),
    })
}

impl Sender for Publisher {
    fn send(&mut self, body: &[u8]) -> Result<()> {
        let Self { client, topic, qos, retain, properties } = self;
        let message = Message { topic, qos: *qos, retain: *retain, properties, payload: body };
        while client.protocol.publish(&message, &mut client.out).is_none() {
            let in_flight = client.protocol.unacknowledged();
            take_answers(client, in_flight.saturating_sub(1))?;
        }
        if self.client.out.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.client.flush()
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        if self.client.protocol.unacknowledged() > 0 {
            take_answers(&mut self.client, 0)?;
        }
        self.client.close()
    }
}

/// Encodes AMQP properties as MQTT properties.
///
/// # Errors
/// MQTT, or this version, has no such property.
pub(super) fn encode(properties: &Properties, version: Version) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let mut writer = PropertyWriter::new(&mut out);
    let Properties { content_type, correlation_id, reply_to, expiration, headers, .. } = properties;
    for (property, text) in [
        (Property::ContentType, content_type),
        (Property::CorrelationData, correlation_id),
        (Property::ResponseTopic, reply_to),
    ] {
        if let Some(text) = text {
            writer.bytes(property, text.as_bytes());
        }
    }
    if let Some(expiration) = expiration {
        let milliseconds: u64 = expiration
            .parse()
            .map_err(|_| format!("expiration: expected milliseconds, got {expiration:?}"))?;
        let seconds = u32::try_from(milliseconds.div_ceil(1_000)).unwrap_or(u32::MAX);
        writer.number(Property::MessageExpiry, seconds);
    }
    for (name, value) in headers.iter().flat_map(|headers| &headers.0) {
        if let FieldValue::LongStr(text) = value {
            writer.user(name, &String::from_utf8_lossy(text));
        }
    }
    let known = Properties {
        content_type: content_type.clone(),
        correlation_id: correlation_id.clone(),
        reply_to: reply_to.clone(),
        expiration: expiration.clone(),
        headers: headers.clone(),
        // MQTT expresses the delivery mode by QoS.
        delivery_mode: properties.delivery_mode,
        ..Properties::default()
    };
    if known != *properties {
        return Err(
            "expected properties that MQTT has: content_type, correlation_id, reply_to, expiration".into()
        );
    }
    if version < Version::V5 && !out.is_empty() {
        return Err("expected no properties and headers, which only MQTT 5 has".into());
    }
    Ok(out)
}

/// Prints messages until there are enough.
pub(super) fn subscribe(args: &SubArgs, filters: &[String], printer: &mut Printer) -> Result<()> {
    let (mut client, _) = connect(&args.access, KEEP_ALIVE_S, args.session)?;
    let options = SubscribeOptions { qos: args.access.qos, ..SubscribeOptions::default() };
    // Acknowledge only messages that were printed.
    let mut early = Vec::new();
    client.subscribe(filters, options, |protocol, event, _| match event {
        Event::Message(publish) if !printer.is_enough() => {
            protocol.acknowledge(&publish.head, &mut early);
            printer.print(&arrived(&publish))
        }
        _ => Ok(()),
    })?;
    client.out.append(&mut early);
    let (mut last_sent, mut last_read) = (Instant::now(), Instant::now());
    let keep_alive = Duration::from_secs(KEEP_ALIVE_S.into());
    loop {
        if !printer.is_enough() {
            client.events(|protocol, event, out| {
                if let Event::Message(publish) = event {
                    printer.print(&arrived(&publish))?;
                    protocol.acknowledge(&publish.head, out);
                }
                Ok(printer.is_enough())
            })?;
        }
        printer.flush()?;
        client.flush()?;
        if printer.is_done() {
            return client.close();
        }
        if client.read()? {
            last_read = Instant::now();
        } else if last_read.elapsed() > keep_alive + TICK {
            bail!("the broker has been silent for {KEEP_ALIVE_S} s");
        }
        if last_sent.elapsed() > keep_alive / 2 {
            last_sent = Instant::now();
            client.ping()?;
        }
    }
}

fn arrived<'a>(publish: &Publish<'a>) -> Arrived<'a> {
    let (mut properties, mut headers) = (Map::new(), Map::new());
    for (property, value) in publish.properties.iter() {
        let (name, value) = match (property, value) {
            (Property::User, Value::Pair(name, value)) => {
                headers.insert(name.to_owned(), Json::from(value));
                continue;
            }
            (Property::ContentType, Value::Text(text)) => ("content_type", Json::from(text)),
            (Property::ResponseTopic, Value::Text(text)) => ("reply_to", Json::from(text)),
            (Property::CorrelationData, Value::Binary(data)) => {
                ("correlation_id", Json::from(String::from_utf8_lossy(data)))
            }
            (Property::MessageExpiry, Value::Number(seconds)) => {
                ("expiration", Json::from((u64::from(seconds) * 1_000).to_string()))
            }
            _ => continue,
        };
        properties.insert(name.to_owned(), value);
    }
    if !headers.is_empty() {
        properties.insert("headers".to_owned(), Json::Object(headers));
    }
    Arrived {
        topic: publish.head.topic.to_owned(),
        qos: Some(publish.head.qos as u8),
        retain: publish.head.retain,
        redelivered: publish.head.dup,
        route: None,
        record: None,
        properties,
        header: None,
        payload: publish.payload,
    }
}
