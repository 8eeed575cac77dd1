//! A client of each protocol, which publishes and receives messages as `name=value` texts.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Descriptor, Value, Writer};
use posthouse_mqtt::packet::{Kind, Packet, PublishHead, Qos, Version};
use posthouse_mqtt::property::{self, Property};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::kafka::Record;
use posthouse_testkit::stream::Code;
use posthouse_testkit::{
    Amqp10Peer, Broker, Consume, FieldTable, FieldValue, HttpClient, KafkaPeer, MqttPeer, Peer, Properties,
    Publish, Queue, StompPeer, StreamPeer, table, text,
};
use serde_json::json;

use crate::management::eventually;
use crate::mqtt::client;

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Amqp091,
    Amqp10,
    Mqtt,
    Stomp,
    Http,
    Stream,
    Kafka,
}

const MQTT_NAMES: [(&str, Property); 5] = [
    ("utf8", Property::PayloadFormat),
    ("expiry", Property::MessageExpiry),
    ("content-type", Property::ContentType),
    ("response", Property::ResponseTopic),
    ("correlation", Property::CorrelationData),
];

/// Each publishes to the topic `a.b`, and has a queue with the messages of all, unless all read one stream.
pub(super) struct Clients {
    amqp091: Peer,
    /// With its links to the topic and from its queue.
    amqp10: (Amqp10Peer, u32, u32),
    /// The publisher and the subscriber.
    mqtt: [MqttPeer; 2],
    stomp: StompPeer,
    http: HttpClient,
    logs: Option<Logs>,
}

/// The clients that know only streams. They publish to `t-0`, the partition of the topic `t`.
struct Logs {
    /// The publisher and the subscriber.
    stream: [StreamPeer; 2],
    kafka: KafkaPeer,
    /// The offset of the last message.
    offset: i64,
}

impl Clients {
    pub(super) fn of_queues(broker: &Broker) -> Self {
        let mut peer = broker.peer();
        for queue in ["amqp091", "amqp10", "stomp", "http"] {
            peer.declare(1, &Queue::durable(queue));
            peer.bind(1, queue, "amq.topic", "a.b");
        }
        peer.consume(1, &Consume::no_ack("amqp091"));
        Self::new(broker, peer, ["amqp10", "a/b", "stomp"])
    }

    pub(super) fn of_stream(broker: &Broker) -> Self {
        let mut kafka = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest");
        kafka.describe("t").unwrap();
        let mut stream = [(); 2].map(|()| StreamPeer::log_in(broker.stream_address(), "guest", "guest"));
        assert_eq!(
            [stream[0].declare_publisher("t-0"), stream[1].subscribe("t-0", 10_000)],
            [Code::Ok as u16; 2]
        );
        let mut peer = broker.peer();
        peer.bind(1, "t-0", "amq.topic", "a.b");
        peer.prefetch(1, 10_000, false);
        peer.consume(
            1,
            &Consume { arguments: table([("x-stream-offset", text("first"))]), ..Consume::from("t-0") },
        );
        let sources = ["t-0", "$stream/t-0", "t-0 ack:client prefetch-count:10000"];
        Self { logs: Some(Logs { stream, kafka, offset: -1 }), ..Self::new(broker, peer, sources) }
    }

    fn new(broker: &Broker, amqp091: Peer, [address, filter, destination]: [&str; 3]) -> Self {
        let mut peer = Amqp10Peer::guest(broker.address());
        let (out, back) =
            (peer.sender("topic://a.b").unwrap(), peer.receiver("in", source(address)).unwrap());
        peer.grant(back, 10_000, false);
        let mut mqtt = [(); 2].map(|()| client(broker, Version::V5));
        mqtt[1].subscribe(filter, Qos::AtLeastOnce);
        let mut stomp = StompPeer::guest(broker.stomp_address());
        stomp.call(&format!("SUBSCRIBE id:s destination:{destination}"), "");
        Self { amqp091, amqp10: (peer, out, back), mqtt, stomp, http: broker.http(), logs: None }
    }

    fn logs(&mut self) -> &mut Logs {
        self.logs.as_mut().unwrap()
    }

    /// Returns the next message as the HTTP API has it. A stream can only be browsed.
    fn next_by_http(&self) -> Option<serde_json::Value> {
        let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "base64"});
        let messages = match &self.logs {
            Some(logs) => self.http.get(&format!("queues/%2F/t-0/messages?skip={}", logs.offset)),
            None => self.http.send("POST", "queues/%2F/http/get", &get).1,
        };
        messages.get(0).cloned()
    }

    /// Publishes fields that have spaces between them.
    pub(super) fn publish(&mut self, protocol: Protocol, fields: &str) {
        let mut fields = Sent(fields.split(' ').map(|field| field.split_once('=').unwrap()).collect());
        let body = fields.take("body").map(bytes_of).unwrap_or_default();
        match protocol {
            Protocol::Amqp091 => {
                let properties = fields.properties();
                self.amqp091
                    .publish_with(1, &Publish { properties, body: &body, ..Publish::to("amq.topic", "a.b") });
            }
            Protocol::Amqp10 => {
                assert_eq!(self.amqp10.0.outcome(self.amqp10.1, &fields.sections(&body), None), "accepted");
            }
            Protocol::Mqtt => fields.publish_by_mqtt(&mut self.mqtt[0], &body),
            Protocol::Stomp => {
                let headers: String =
                    fields.0.drain(..).flat_map(|(name, value)| [" ", name, ":", value]).collect();
                self.stomp.call(&format!("SEND destination:/topic/a.b{headers}"), body);
            }
            Protocol::Http => {
                let (properties, payload) = (json_of(&fields.properties()), STANDARD.encode(body));
                let message = json!({
                    "routing_key": "a.b", "properties": properties, "payload": payload, "payload_encoding": "base64",
                });
                let answer = self.http.send("POST", "exchanges/%2F/amq.topic/publish", &message);
                assert_eq!(answer, (200, json!({"routed": true})));
            }
            Protocol::Stream => {
                assert_eq!(self.logs().stream[0].try_publish(&fields.sections(&body)), Code::Ok as u16)
            }
            Protocol::Kafka => self.logs().kafka.produce("t", &fields.record(body)).unwrap(),
        }
        self.logs.iter_mut().for_each(|logs| logs.offset += 1);
        assert_eq!(fields.0, [], "{protocol:?} has no such fields");
    }

    /// Returns the sorted fields of the next message, without those that are empty or only for MQTT's own use.
    pub(super) fn receive(&mut self, protocol: Protocol) -> Vec<String> {
        let mut fields = match protocol {
            Protocol::Amqp091 => {
                let message = self.amqp091.message(1);
                let route = [&message.exchange, &message.routing_key].map(String::as_str);
                of_content(route, &json_of(&message.properties()), &message.body)
            }
            Protocol::Amqp10 => of_sections(&self.amqp10.0.receive(self.amqp10.2).unwrap().payload),
            Protocol::Mqtt => of_mqtt(&mut self.mqtt[1]),
            Protocol::Stomp => {
                let mut frame = self.stomp.message();
                let of_delivery = ["subscription", "message-id", "ack", "redelivered", "content-length"];
                frame.headers.retain(|(name, _)| !of_delivery.contains(&name.as_str()));
                let headers =
                    frame.headers.into_iter().map(|(name, value)| (name, value.replace("\\c", ":")));
                headers.chain([("body".to_owned(), shown(&frame.body))]).collect()
            }
            Protocol::Http => {
                let got = eventually(|| self.next_by_http());
                let [exchange, key, payload] =
                    ["exchange", "routing_key", "payload"].map(|it| got[it].as_str().unwrap());
                let is_text = got["payload_encoding"] == "string";
                let body = if is_text { payload.into() } else { STANDARD.decode(payload).unwrap() };
                of_content([exchange, key], &got["properties"], &body)
            }
            Protocol::Stream => of_sections(&self.logs().stream[1].chunk()[0]),
            Protocol::Kafka => {
                let Logs { kafka, offset, .. } = self.logs();
                of_record(kafka.fetch("t", *offset).unwrap())
            }
        };
        let offset = self.logs.as_ref().map(|logs| logs.offset.to_string());
        fields.retain(|(name, value)| !name.ends_with("x-stream-offset") || Some(value) != offset.as_ref());
        fields.retain(|(name, value)| {
            let is_default = matches!((name.as_str(), value.as_str()), (_, "") | ("delivery_mode", "1"));
            !is_default && !name.contains("x-mqtt-")
        });
        let mut texts = Vec::from_iter(fields.iter().map(|(name, value)| format!("{name}={value}")));
        texts.sort_unstable();
        texts
    }
}

/// The fields of a message that are yet to be encoded.
struct Sent<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Sent<'a> {
    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.0.extract_if(.., |field| field.0 == name).next().map(|(_, value)| value)
    }

    fn number<T: std::str::FromStr>(&mut self, name: &str) -> Option<T> {
        self.take(name)?.parse().ok()
    }

    fn take_all(&mut self, prefix: &str) -> Vec<(&'a str, &'a str)> {
        let taken = self.0.extract_if(.., |field| field.0.starts_with(prefix));
        taken.map(|(name, value)| (&name[prefix.len()..], value)).collect()
    }

    fn properties(&mut self) -> Properties {
        let typed = |value: &str| match (value.parse(), value.strip_prefix('[')) {
            (Ok(number), _) => FieldValue::I64(number),
            (_, Some(item)) => FieldValue::Array(vec![text(item.trim_end_matches(']'))]),
            _ if value == "true" => FieldValue::Bool(true),
            _ => text(value),
        };
        let headers = self.take_all("h.").into_iter().map(|(name, value)| (name.to_owned(), typed(value)));
        Properties {
            headers: Some(FieldTable(headers.collect())).filter(|table| !table.0.is_empty()),
            content_type: self.take("content_type").map(str::to_owned),
            content_encoding: self.take("content_encoding").map(str::to_owned),
            delivery_mode: self.number("delivery_mode"),
            priority: self.number("priority"),
            correlation_id: self.take("correlation_id").map(str::to_owned),
            reply_to: self.take("reply_to").map(str::to_owned),
            expiration: self.take("expiration").map(str::to_owned),
            message_id: self.take("message_id").map(str::to_owned),
            timestamp: self.number("timestamp"),
            message_type: self.take("type").map(str::to_owned),
            user_id: self.take("user_id").map(str::to_owned),
            app_id: self.take("app_id").map(str::to_owned),
            cluster_id: self.take("cluster_id").map(str::to_owned),
        }
    }

    fn sections(&mut self, body: &[u8]) -> Vec<u8> {
        fn typed(writer: &mut Writer<'_>, value: &str) {
            match (value.parse(), value.strip_prefix('[')) {
                (Ok(number), _) => writer.value(Value::Byte(number)),
                (_, Some(item)) => writer.list(|list| _ = list.string(item.trim_end_matches(']'))),
                _ if value == "true" => writer.bool(true),
                _ => writer.string(value),
            };
        }
        let mut payload = Vec::new();
        let mut writer = Writer::new(&mut payload);
        writer.composite(0x70, |header| {
            header.bool(self.take("durable").is_some()).optional(self.number("priority"), Writer::ubyte);
            header.optional(self.number("ttl"), Writer::uint);
        });
        writer.descriptor(Descriptor::Code(0x72)).map(|map| {
            self.take_all("a.").into_iter().for_each(|(name, value)| typed(map.symbol(name), value));
        });
        writer.composite(0x73, |fields| {
            fields.optional(self.take("message-id"), Writer::string);
            fields.optional(self.take("user-id").map(str::as_bytes), Writer::binary);
            for name in ["to", "subject", "reply-to", "correlation-id"] {
                fields.optional(self.take(name), Writer::string);
            }
            for name in ["content-type", "content-encoding"] {
                fields.optional(self.take(name), Writer::symbol);
            }
            fields.null().optional(self.number("creation-time"), Writer::timestamp);
            fields.optional(self.take("group-id"), Writer::string);
        });
        writer.descriptor(Descriptor::Code(0x74)).map(|map| {
            self.take_all("p.").into_iter().for_each(|(name, value)| typed(map.string(name), value));
        });
        match self.take("value") {
            Some(value) => typed(writer.descriptor(Descriptor::Code(0x77)), value),
            None => _ = writer.descriptor(Descriptor::Code(0x75)).binary(body),
        }
        payload
    }

    fn record(&mut self, body: Vec<u8>) -> Record {
        let headers =
            self.take_all("k.").into_iter().map(|(name, value)| (name.to_owned(), Some(bytes_of(value))));
        Record {
            headers: headers.collect(),
            time_ms: self.number("time").unwrap_or(-1),
            key: self.take("key").map(bytes_of),
            value: self.take("null").is_none().then_some(body),
        }
    }

    fn publish_by_mqtt(&mut self, peer: &mut MqttPeer, body: &[u8]) {
        let (qos, id) = self.take("qos").map_or((Qos::AtMostOnce, 0), |_| (Qos::AtLeastOnce, 1));
        peer.publish_with(PublishHead { topic: "a/b", qos, id, retain: false, dup: false }, body, |writer| {
            for (name, property) in MQTT_NAMES {
                match self.take(name).map(|value| (value, value.parse())) {
                    Some((_, Ok(number))) => writer.number(property, number),
                    Some((value, _)) => writer.bytes(property, value.as_bytes()),
                    None => {}
                }
            }
            self.take_all("u.").into_iter().for_each(|(name, value)| writer.user(name, value));
        });
        if id > 0 {
            peer.acknowledged(Kind::PubAck, id);
        }
    }
}

type Fields = Vec<(String, String)>;

/// Reads a text, or hexadecimal digits after `0x`.
fn bytes_of(value: &str) -> Vec<u8> {
    let Some(digits) = value.strip_prefix("0x") else { return value.into() };
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

fn shown(bytes: &[u8]) -> String {
    match bytes.iter().all(u8::is_ascii_graphic) {
        true => String::from_utf8_lossy(bytes).into_owned(),
        false => bytes.iter().fold("0x".to_owned(), |text, byte| format!("{text}{byte:02x}")),
    }
}

/// Returns properties as the HTTP API has them.
fn json_of(it: &Properties) -> serde_json::Value {
    fn value_of(value: &FieldValue) -> serde_json::Value {
        match value {
            FieldValue::Bool(flag) => json!(flag),
            FieldValue::I8(number) => json!(number),
            FieldValue::I32(number) => json!(number),
            FieldValue::I64(number) => json!(number),
            FieldValue::LongStr(bytes) => json!(shown(bytes)),
            FieldValue::Array(items) => items.iter().map(value_of).collect(),
            other => json!(format!("{other:?}")),
        }
    }
    let headers =
        it.headers.iter().flat_map(|table| &table.0).map(|(name, value)| (name.clone(), value_of(value)));
    let mut all = json!({
        "content_type": it.content_type, "content_encoding": it.content_encoding, "delivery_mode": it.delivery_mode,
        "priority": it.priority, "correlation_id": it.correlation_id, "reply_to": it.reply_to,
        "expiration": it.expiration, "message_id": it.message_id, "timestamp": it.timestamp, "type": it.message_type,
        "user_id": it.user_id, "app_id": it.app_id, "cluster_id": it.cluster_id,
        "headers": serde_json::Map::from_iter(headers),
    });
    all.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    all
}

fn of_content([exchange, key]: [&str; 2], properties: &serde_json::Value, body: &[u8]) -> Fields {
    let route = json!({"exchange": exchange, "routing_key": key, "body": shown(body)});
    let mut fields = Fields::new();
    for (prefix, object) in [("", &route), ("", properties), ("h.", &properties["headers"])] {
        for (name, value) in object.as_object().into_iter().flatten().filter(|(name, _)| *name != "headers") {
            fields.push((format!("{prefix}{name}"), value.to_string().replace('"', "")));
        }
    }
    fields
}

fn of_sections(payload: &[u8]) -> Fields {
    fn text_of(value: Value<'_>) -> String {
        match value {
            Value::String(text) => text.to_owned(),
            Value::Bool(flag) => flag.to_string(),
            Value::List(items) => {
                format!("[{}]", items.map(|item| text_of(item.unwrap())).collect::<String>())
            }
            other => {
                other.as_integer::<i64>().map_or_else(|| format!("{other:?}"), |number| number.to_string())
            }
        }
    }
    let sections = Sections::parse(payload).unwrap();
    let (header, it) = (sections.header, sections.properties);
    let mut body = posthouse_amqp10::types::Reader::new(sections.body);
    let fields = [
        ("durable", header.durable.then_some(Value::Bool(true))),
        ("priority", header.priority.map(Value::Ubyte)),
        ("ttl", header.ttl_ms.map(Value::Uint)),
        ("message-id", it.message_id),
        ("user-id", it.user_id.map(|user| Value::String(str::from_utf8(user).unwrap()))),
        ("to", it.to.map(Value::String)),
        ("subject", it.subject.map(Value::String)),
        ("reply-to", it.reply_to.map(Value::String)),
        ("correlation-id", it.correlation_id),
        ("content-type", it.content_type.map(Value::String)),
        ("content-encoding", it.content_encoding.map(Value::String)),
        ("creation-time", it.creation_time.map(Value::Long)),
        ("group-id", it.group_id.map(Value::String)),
    ];
    let mut fields =
        Fields::from_iter(fields.into_iter().filter_map(|(name, it)| Some((name.into(), text_of(it?)))));
    fields.push(match body.described("").unwrap().value().unwrap() {
        Value::Binary(bytes) => ("body".to_owned(), shown(bytes)),
        value => ("value".to_owned(), text_of(value)),
    });
    for (prefix, pairs) in [("a.", sections.annotations), ("p.", sections.application_properties)] {
        let named =
            |(name, value): (Value<'_>, _)| (format!("{prefix}{}", name.as_text().unwrap()), text_of(value));
        fields.extend(pairs.map(Result::unwrap).map(named));
    }
    fields
}

fn of_record(Record { time_ms, key, value, headers }: Record) -> Fields {
    let mut fields = vec![
        ("key".to_owned(), shown(&key.unwrap_or_default())),
        value.map_or(("null".to_owned(), "true".to_owned()), |value| ("body".to_owned(), shown(&value))),
    ];
    // A later one is the time of its arrival.
    fields
        .extend((0..1_710_000_000_000).contains(&time_ms).then(|| ("time".to_owned(), time_ms.to_string())));
    fields.extend(
        headers.into_iter().map(|(name, value)| (format!("k.{name}"), shown(&value.unwrap_or_default()))),
    );
    fields
}

fn of_mqtt(peer: &mut MqttPeer) -> Fields {
    let (mut fields, id) = peer.packet(|packet| {
        let Packet::Publish(publish) = packet else { panic!("{packet:?}") };
        let mut fields =
            vec![("topic".into(), publish.head.topic.into()), ("body".into(), shown(publish.payload))];
        fields.extend(publish.properties.iter().map(|(property, value)| {
            let name =
                MQTT_NAMES.iter().find(|(_, known)| *known == property).map_or("other", |(name, _)| name);
            match value {
                property::Value::Pair(name, value) => (format!("u.{name}"), value.to_owned()),
                // It counts down while the message waits.
                property::Value::Number(seconds) if name == "expiry" => {
                    (name.into(), seconds.next_multiple_of(200).to_string())
                }
                property::Value::Number(number) => (name.into(), number.to_string()),
                property::Value::Text(text) => (name.into(), text.into()),
                property::Value::Binary(bytes) => (name.into(), shown(bytes)),
            }
        }));
        (fields, publish.head.id)
    });
    if id > 0 {
        peer.acknowledge(Kind::PubAck, id);
        fields.push(("qos".to_owned(), "1".to_owned()));
    }
    fields
}
