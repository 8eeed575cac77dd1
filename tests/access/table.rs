//! Every way to read, write or declare, for every kind of user. A new protocol adds its rows, which `trials.rs`
//! tries. Those of the stream protocol and of Kafka's are in `table_of_logs.rs`, and OpenWire's are in
//! `table_of_openwire.rs`.

use posthouse_amqp10::composites::Symbol;
use posthouse_amqp10::composites::termini::Source;
use posthouse_mqtt::packet::Version;
use posthouse_testkit::amqp10::source;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldTable, FieldValue, Method, MqttPeer, Properties, Publish, Queue, table,
    text,
};
use serde_json::{Value, json};

use crate::access::User;
use crate::access::identity::device_with;
use crate::access::table_of_logs::{BY_KAFKA, BY_STREAM, start_with_logs};
use crate::access::table_of_openwire::BY_OPENWIRE;
use crate::access::trials::{check, check_calls};
use crate::behaviour::unique;

/// What is tried, who may, and the attempt. The marks are for:
///
/// 1. a user whose patterns match nothing,
/// 2. such a user with the tag `monitoring`,
/// 3. a user who may do everything, but only with topics that begin with `ann.`,
/// 4. a user who may do everything,
/// 5. an administrator who may do everything.
pub(super) type Way = (&'static str, &'static str, fn(User<'_>) -> bool);

const NONE: &Value = &Value::Null;

/// The queue of the session of the fourth user.
const SESSION: &str = "mqtt-subscription-bobqos0";

/// The queue of a persistent session whose device is away.
pub(super) fn away(user: User<'_>) -> &'static str {
    if user.broker.is_balanced() {
        "mqtt-subscription-awayqos1.cluster"
    } else {
        "mqtt-subscription-awayqos1"
    }
}

pub(super) fn retained(user: User<'_>) -> &'static str {
    if user.broker.is_balanced() { "mqtt-retained.cluster" } else { "mqtt-retained" }
}

pub(super) fn bind<'a>(queue: &'a str, exchange: &'a str, routing_key: &'a str) -> Method<'a> {
    Method::QueueBind { queue, exchange, routing_key, nowait: false, arguments: FieldTable::default() }
}

fn unbind<'a>(queue: &'a str, routing_key: &'a str) -> Method<'a> {
    Method::QueueUnbind { queue, exchange: "amq.direct", routing_key, arguments: FieldTable::default() }
}

pub(super) fn dead_lettering(exchange: &str, key: &str) -> FieldTable {
    table([("x-dead-letter-exchange", text(exchange)), ("x-dead-letter-routing-key", text(key))])
}

pub(super) fn with_copy(user: User<'_>, exchange: &str, header: &str, key: &str) -> bool {
    let headers = Some(table([(header, FieldValue::Array(vec![text(key)]))]));
    let properties = Properties { headers, ..Properties::default() };
    user.amqp_with(|peer| peer.publish_with(1, &Publish { properties, ..Publish::to(exchange, "ann.x") }))
}

const BY_AMQP: &[Way] = &[
    ("declare", "--+++", |user| user.amqp(&Queue::durable(&unique("q")).method())),
    ("declare without a name", "--+++", |user| user.amqp(&Queue::durable("").method())),
    ("declare an exclusive queue without a name", "--+++", |user| user.amqp(&Queue::exclusive("").method())),
    ("dead-letter without a name", "--+++", |user| {
        user.amqp(&Queue { arguments: dead_lettering("", "work"), ..Queue::durable("") }.method())
    }),
    ("dead-letter to another's topic", "---++", |user| {
        user.amqp(
            &Queue { arguments: dead_lettering("amq.topic", "bob.x"), ..Queue::durable(&unique("q")) }
                .method(),
        )
    }),
    ("dead-letter to a session behind a line end", "---++", |user| {
        let arguments = dead_lettering("", &format!("\n{SESSION}"));
        user.amqp(&Queue { arguments, ..Queue::durable(&unique("q")) }.method())
    }),
    ("dead-letter to another's topic of a future exchange", "---++", |user| {
        user.amqp(
            &Queue { arguments: dead_lettering("future", "bob.x"), ..Queue::durable(&unique("q")) }.method(),
        )
    }),
    ("dead-letter to any topic although some are excluded", "---++", |user| {
        let arguments = table([("x-dead-letter-exchange", text("open"))]);
        user.amqp(&Queue { arguments, ..Queue::durable(&unique("q")) }.method())
    }),
    ("remove a missing binding of an exchange", "--+++", |user| {
        let (routing_key, arguments) = ("missing", FieldTable::default());
        let (destination, source) = ("amq.topic", "amq.direct");
        user.amqp(&Method::ExchangeUnbind { destination, source, routing_key, nowait: false, arguments })
    }),
    ("dead-letter to any topic", "---++", |user| {
        let arguments = table([("x-dead-letter-exchange", text("amq.topic"))]);
        user.amqp(&Queue { arguments, ..Queue::durable(&unique("q")) }.method())
    }),
    ("pass unroutable messages on to any topic", "---++", |user| {
        let arguments = table([("alternate-exchange", text("amq.topic"))]);
        user.amqp(&Exchange { arguments, ..Exchange::named(&unique("x"), "direct") }.method())
    }),
    ("bind any topic to an exchange", "---++", |user| {
        let (routing_key, arguments) = (&unique("k"), FieldTable::default());
        let (destination, source) = ("amq.topic", "amq.direct");
        user.amqp(&Method::ExchangeBind { destination, source, routing_key, nowait: false, arguments })
    }),
    ("publish to a session", "---++", |user| user.amqp_with(|peer| peer.publish(1, "", SESSION, "m"))),
    ("delete a session", "---++", |user| {
        let queue = "mqtt-subscription-goneqos1";
        user.amqp(&Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false })
    }),
    ("publish to a session behind a line end", "---++", |user| {
        user.amqp_with(|peer| peer.publish(1, "", &format!("\n{SESSION}"), "m"))
    }),
    ("delete a reply queue", "--+++", |user| {
        let queue = "amq.rabbitmq.reply-to.gone";
        user.amqp(&Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false })
    }),
    ("delete an exchange", "--+++", |user| {
        user.amqp(&Method::ExchangeDelete { exchange: "gone", if_unused: false, nowait: false })
    }),
    ("CC to a session", "---++", |user| with_copy(user, "", "CC", SESSION)),
    ("declare an exchange", "--+++", |user| user.amqp(&Exchange::named(&unique("x"), "direct").method())),
    ("publish", "--+++", |user| user.amqp_with(|peer| peer.publish(1, "", "work", "m"))),
    ("publish to an own topic", "--+++", |user| {
        user.amqp_with(|peer| peer.publish(1, "amq.topic", "ann.x", "m"))
    }),
    ("publish to another's topic", "---++", |user| {
        user.amqp_with(|peer| peer.publish(1, "amq.topic", "bob.x", "m"))
    }),
    ("publish to x-mqtt-topic", "---++", |user| {
        user.amqp_with(|peer| peer.publish(1, "devices", "bob.x", "m"))
    }),
    ("CC to another's topic", "---++", |user| with_copy(user, "amq.topic", "CC", "bob.x")),
    ("BCC to another's topic", "---++", |user| with_copy(user, "amq.topic", "BCC", "bob.x")),
    ("bind an own topic", "--+++", |user| user.amqp(&bind("work", "amq.topic", "ann.y"))),
    ("bind another's topic", "---++", |user| user.amqp(&bind("work", "amq.topic", "bob.y"))),
    ("bind at x-mqtt-topic", "---++", |user| user.amqp(&bind("work", "devices", "bob.y"))),
    ("get", "--+++", |user| user.amqp(&Method::BasicGet { queue: "work", no_ack: false })),
    ("consume", "--+++", |user| user.amqp(&Consume::from("work").method())),
    ("purge", "--+++", |user| user.amqp(&Method::QueuePurge { queue: "work", nowait: false })),
    ("get from an exclusive queue", "-----", |user| {
        user.amqp(&Method::BasicGet { queue: "private", no_ack: false })
    }),
    ("bind an exclusive queue", "-----", |user| user.amqp(&bind("private", "amq.direct", "new"))),
    ("unbind an exclusive queue", "-----", |user| user.amqp(&unbind("private", "bound"))),
    ("unbind what an exclusive queue lacks", "--+++", |user| user.amqp(&unbind("private", "unbound"))),
    ("get from a session", "---++", |user| user.amqp(&Method::BasicGet { queue: away(user), no_ack: false })),
    ("bind retained messages", "-----", |user| user.amqp(&bind(retained(user), "amq.direct", "k"))),
    ("get retained messages", "-----", |user| {
        user.amqp(&Method::BasicGet { queue: retained(user), no_ack: false })
    }),
    ("purge retained messages", "-----", |user| {
        user.amqp(&Method::QueuePurge { queue: retained(user), nowait: false })
    }),
];

fn binds(user: User<'_>, queue: &str, key: &str) -> bool {
    user.manages(
        "POST /bindings",
        &[("source", "amq.topic"), ("destination_queue", queue), ("binding_key", key)],
        &[],
    )
}

fn browses(user: User<'_>, queue: &str) -> bool {
    user.receives(Source { distribution_mode: Some(Symbol("copy")), ..source(queue) })
}

const BY_AMQP10: &[Way] = &[
    ("declare", "--+++", |user| user.manages(&format!("PUT /queues/{}", unique("q")), &[], &[])),
    ("declare by sending", "--+++", |user| user.sends(&unique("q"))),
    ("declare by receiving", "--+++", |user| user.receives(source(&unique("q")))),
    ("declare a temporary queue", "--+++", |user| {
        user.receives(Source { dynamic: true, ..Source::default() })
    }),
    ("dead-letter to another's topic", "---++", |user| {
        let arguments = [("x-dead-letter-exchange", "amq.topic"), ("x-dead-letter-routing-key", "bob.x")];
        user.manages(&format!("PUT /queues/{}", unique("q")), &[], &arguments)
    }),
    ("pass on to any topic", "---++", |user| {
        let request = format!("PUT /exchanges/{}", unique("x"));
        user.manages(&request, &[("type", "direct")], &[("alternate-exchange", "amq.topic")])
    }),
    ("see a queue", "--+++", |user| user.manages("GET /queues/work", &[], &[])),
    ("purge", "--+++", |user| user.manages("DELETE /queues/work/messages", &[], &[])),
    ("bind an own topic", "--+++", |user| binds(user, "work", "ann.y")),
    ("bind another's topic", "---++", |user| binds(user, "work", "bob.y")),
    ("bind another's topic by an address", "---++", |user| user.receives(source("bob.y::work"))),
    ("send", "--+++", |user| user.sends("/queues/work")),
    ("send to an own topic", "--+++", |user| user.sends("topic://ann.x")),
    ("send to another's topic", "---++", |user| user.sends("topic://bob.x")),
    ("send to x-mqtt-topic", "---++", |user| user.sends("/exchanges/devices/bob.x")),
    ("send to a session", "---++", |user| user.sends(away(user))),
    ("send to a composite", "---++", |user| user.sends("work,topic://bob.x")),
    ("relay to a composite", "---++", |user| user.relays("work,topic://bob.x", &[])),
    ("receive from a composite", "---++", |user| user.receives(source("work,topic://bob.x"))),
    ("receive from a virtual topic", "---++", |user| user.receives(source("Consumer.a.VirtualTopic.x"))),
    ("relay to an own topic", "--+++", |user| user.relays("topic://ann.x", &[])),
    ("relay to another's topic", "---++", |user| user.relays("topic://bob.x", &[])),
    ("CC to another's topic", "---++", |user| user.relays("topic://ann.x", &["bob.x"])),
    ("CC to a session", "---++", |user| user.relays("/queues/work", &[SESSION])),
    ("receive", "--+++", |user| user.receives(source("/queues/work"))),
    ("browse", "--+++", |user| browses(user, "work")),
    ("subscribe to an own topic", "--+++", |user| user.receives(source("topic://ann.>"))),
    ("subscribe to another's topic", "---++", |user| user.receives(source("topic://bob.>"))),
    ("subscribe to all topics", "---++", |user| user.receives(source("topic://>"))),
    ("subscribe durably to another's topic", "---++", |user| {
        user.receives(Source {
            durable: Some(2),
            expiry_policy: Some(Symbol("never")),
            ..source("topic://bob.x")
        })
    }),
    ("receive from an exclusive queue", "-----", |user| user.receives(source("private"))),
    ("browse an exclusive queue", "-----", |user| browses(user, "private")),
    ("bind an exclusive queue", "-----", |user| binds(user, "private", "ann.y")),
    ("purge an exclusive queue", "-----", |user| user.manages("DELETE /queues/private/messages", &[], &[])),
    ("delete an exclusive queue", "-----", |user| user.manages("DELETE /queues/private", &[], &[])),
    ("browse a session", "---++", |user| browses(user, away(user))),
    ("delete a session", "---++", |user| user.manages("DELETE /queues/mqtt-subscription-goneqos1", &[], &[])),
    ("browse retained messages", "-----", |user| browses(user, retained(user))),
    ("bind retained messages", "-----", |user| binds(user, retained(user), "ann.y")),
];

fn send(user: User<'_>, destination: &str) -> bool {
    user.stomp(&format!("SEND destination:{destination}"))
}

fn subscribe(user: User<'_>, destination: &str, headers: &str) -> bool {
    user.stomp(format!("SUBSCRIBE id:s ack:client destination:{destination} {headers}").trim_end())
}

const BY_STOMP: &[Way] = &[
    ("declare by sending", "--+++", |user| send(user, &unique("q"))),
    ("declare by subscribing", "--+++", |user| subscribe(user, &unique("q"), "")),
    ("declare a temporary queue", "--+++", |user| subscribe(user, "/temp-queue/t", "")),
    ("dead-letter to another's topic", "---++", |user| {
        subscribe(user, &unique("q"), "x-dead-letter-exchange:amq.topic x-dead-letter-routing-key:bob.x")
    }),
    ("send", "--+++", |user| send(user, "/amq/queue/work")),
    ("replace a subscription by one that dead-letters", "--+++", |user| {
        let name = unique("n");
        user.broker.peer().declare(1, &Queue::durable(&format!("stomp-subscription-:{name}")));
        let headers = format!("activemq.subscriptionName:{name} x-dead-letter-exchange:amq.direct");
        subscribe(user, "/topic/ann.z", &headers)
    }),
    ("send to a composite", "---++", |user| send(user, "work,/topic/bob.x")),
    ("subscribe to a composite", "---++", |user| subscribe(user, "work,/topic/bob.x", "")),
    ("subscribe to a virtual topic", "---++", |user| subscribe(user, "Consumer.a.VirtualTopic.x", "")),
    ("bind another's topic by a name", "---++", |user| subscribe(user, "bob.y::work", "")),
    ("send a reply", "--+++", |user| send(user, "/reply-queue/work")),
    ("send to an own topic", "--+++", |user| send(user, "/topic/ann.x")),
    ("send to another's topic", "---++", |user| send(user, "/topic/bob.x")),
    ("send later to another's topic", "---++", |user| send(user, "/topic/bob.x x-delay:100000")),
    ("commit to another's topic", "---++", |user| {
        user.stomp("BEGIN transaction:t; SEND destination:/topic/bob.x transaction:t; COMMIT transaction:t")
    }),
    ("send to x-mqtt-topic", "---++", |user| send(user, "/exchange/devices/bob.x")),
    ("send to a session", "---++", |user| send(user, away(user))),
    ("subscribe", "--+++", |user| subscribe(user, "/amq/queue/work", "")),
    ("browse", "--+++", |user| subscribe(user, "work", "browser:true")),
    ("subscribe to an own topic", "--+++", |user| subscribe(user, "/topic/ann.>", "")),
    ("subscribe to another's topic", "---++", |user| subscribe(user, "/topic/bob.>", "")),
    ("subscribe at x-mqtt-topic", "---++", |user| subscribe(user, "/exchange/devices/bob.y", "")),
    ("subscribe to an exclusive queue", "-----", |user| subscribe(user, "/reply-queue/private", "")),
    ("browse an exclusive queue", "-----", |user| subscribe(user, "private", "browser:true")),
    ("bind an exclusive queue", "-----", |user| subscribe(user, "/topic/ann.x", "x-queue-name:private")),
    ("browse a session", "---++", |user| subscribe(user, away(user), "browser:true")),
    ("browse retained messages", "-----", |user| subscribe(user, retained(user), "browser:true")),
];

const BY_MQTT: &[Way] = &[
    ("publish to an own topic", "--+++", |user| user.publishes("ann/x")),
    ("publish to another's topic", "---++", |user| user.publishes("bob/x")),
    ("publish later to another's topic", "---++", |user| user.publishes("$delayed/100/bob/x")),
    ("end another's session", "--+++", |user| {
        let id = unique("client");
        MqttPeer::open(user.broker.mqtt_address(), &connect(&id, Version::V311, false)).0.disconnect();
        device_with(user.broker, (user.name, user.name), connect(&id, Version::V5, true)).is_some()
    }),
    ("share an own topic", "--+++", |user| user.subscribes("$share/g/ann/#")),
    ("publish to a queue", "--+++", |user| user.publishes("$queue/work")),
    ("publish to a session", "-----", |user| user.publishes(&format!("$queue/{SESSION}"))),
    ("publish to retained messages", "-----", |user| user.publishes(&format!("$queue/{}", retained(user)))),
    ("subscribe to an own topic", "--+++", |user| user.subscribes("ann/#")),
    ("subscribe to another's topic", "---++", |user| user.subscribes("bob/#")),
    ("share another's topic", "---++", |user| user.subscribes("$share/g/bob/#")),
    ("subscribe to a queue", "--+++", |user| user.subscribes("$queue/empty")),
    ("subscribe to an exclusive queue", "-----", |user| user.subscribes("$queue/private")),
    ("subscribe to a session", "-----", |user| user.subscribes(&format!("$queue/{SESSION}"))),
    ("subscribe to retained messages", "-----", |user| {
        user.subscribes(&format!("$queue/{}", retained(user)))
    }),
];

fn get(user: User<'_>, queue: &str) -> bool {
    let body = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    user.http("POST", &format!("queues/%2F/{queue}/get"), &body)
}

fn publish(user: User<'_>, key: &str) -> bool {
    let body = json!({"routing_key": key, "payload": "m", "payload_encoding": "string", "properties": {}});
    user.http("POST", "exchanges/%2F/amq.topic/publish", &body)
}

fn transfer(user: User<'_>, verb: &str, from: &str, to: &str) -> bool {
    user.http("POST", &format!("queues/%2F/{from}/messages/{verb}"), &json!({"to": to}))
}

/// Whether the user's answer to a call has this text.
fn sees(user: User<'_>, path: &str, text: &str) -> bool {
    let (status, answer) = user.client().ask("GET", path);
    status == 200 && answer.to_string().contains(text)
}

const BY_HTTP: &[Way] = &[
    ("declare", "--+++", |user| user.http("PUT", &format!("queues/%2F/{}", unique("q")), &json!({}))),
    ("publish to an own topic", "--+++", |user| publish(user, "ann.x")),
    ("publish to another's topic", "---++", |user| publish(user, "bob.x")),
    ("get", "--+++", |user| get(user, "work")),
    ("lease", "--+++", |user| user.http("POST", "queues/%2F/empty/leases", &json!({}))),
    ("browse", "--+++", |user| user.http("GET", "queues/%2F/work/messages", NONE)),
    ("tail", "--+++", |user| user.http("HEAD", "queues/%2F/work/tail", NONE)),
    ("export", "--+++", |user| user.http("HEAD", "queues/%2F/work/messages/export", NONE)),
    ("import", "--+++", |user| {
        user.http("POST", "queues/%2F/work/messages/import", &json!({"payload": "m"}))
    }),
    ("copy", "--+++", |user| transfer(user, "copy", "empty", "work")),
    ("get from an exclusive queue", "-----", |user| get(user, "private")),
    ("lease from an exclusive queue", "-----", |user| {
        user.http("POST", "queues/%2F/private/leases", &json!({}))
    }),
    ("browse an exclusive queue", "----+", |user| user.http("GET", "queues/%2F/private/messages", NONE)),
    ("tail an exclusive queue", "----+", |user| user.http("HEAD", "queues/%2F/private/tail", NONE)),
    ("export an exclusive queue", "----+", |user| {
        user.http("HEAD", "queues/%2F/private/messages/export", NONE)
    }),
    ("see what its owner holds", "----+", |user| user.http("GET", "queues/%2F/private/unacknowledged", NONE)),
    ("resume an exclusive queue", "----+", |user| user.http("POST", "queues/%2F/private/resume", &json!({}))),
    ("unbind an exclusive queue", "-----", |user| {
        user.http("DELETE", "bindings/%2F/e/amq.direct/q/private/bound", NONE)
    }),
    ("get from a session", "---++", |user| get(user, away(user))),
    ("browse a session", "---++", |user| {
        user.http("GET", &format!("queues/%2F/{}/messages", away(user)), NONE)
    }),
    ("tail a session", "---++", |user| user.http("HEAD", &format!("queues/%2F/{}/tail", away(user)), NONE)),
    ("resume a session", "---++", |user| {
        user.http("POST", &format!("queues/%2F/{}/resume", away(user)), &json!({}))
    }),
    ("copy from a session", "---++", |user| transfer(user, "copy", away(user), "work")),
    ("see the address of a session", "-+-++", |user| sees(user, "mqtt/sessions/%2F/bob", "127.0.0.1")),
    ("see the address of its consumer", "-+-++", |user| {
        sees(user, &format!("queues/%2F/{SESSION}"), "127.0.0.1")
    }),
    ("browse retained messages", "-----", |user| {
        user.http("GET", &format!("queues/%2F/{}/messages", retained(user)), NONE)
    }),
    ("move to retained messages", "-----", |user| transfer(user, "move", "empty", retained(user))),
    ("import to retained messages", "-----", |user| {
        user.http("POST", &format!("queues/%2F/{}/messages/import", retained(user)), &json!({"payload": "m"}))
    }),
    ("see the offsets of retained messages", "-----", |user| {
        user.http("GET", &format!("queues/%2F/{}/tracking", retained(user)), NONE)
    }),
    ("create a session as a partition", "---++", |user| {
        let path = format!("stream/super-streams/%2F/{}", unique("mqtt-subscription"));
        user.http("PUT", &path, &json!({"binding-keys": "qos1"}))
    }),
    ("read scheduled messages", "----+", |user| sees(user, "scheduled/%2F", "bob.later")),
    ("search scheduled messages", "----+", |user| {
        sees(user, "scheduled/%2F?filter=routing_key=bob.later", "bob.later")
    }),
    ("see own connections", "+++++", |user| {
        user.http("GET", &format!("connections/username/{}", user.name), NONE)
    }),
    ("see own limits", "+++++", |user| user.http("GET", &format!("user-limits/{}", user.name), NONE)),
    ("see another's connections", "-+--+", |user| user.http("GET", "connections/username/guest", NONE)),
    ("see another's limits", "----+", |user| user.http("GET", "user-limits/guest", NONE)),
];

#[test]
fn by_amqp() {
    check(Broker::start, BY_AMQP, &[]);
}

#[test]
fn by_amqp10() {
    check(Broker::start, BY_AMQP10, &[]);
}

#[test]
fn by_stomp() {
    check(|options| Broker::start(options.stomp()), BY_STOMP, &[]);
}

#[test]
fn by_openwire() {
    check(|options| Broker::start(options.openwire()), BY_OPENWIRE, &[]);
}

#[test]
fn by_mqtt() {
    // These topics are invalid for every user.
    check(Broker::start, BY_MQTT, &["publish to a session", "publish to retained messages"]);
}

#[test]
fn by_stream() {
    check(start_with_logs, BY_STREAM, &[]);
}

#[test]
fn by_kafka() {
    // A listing leaves out what the user may not see.
    check(start_with_logs, BY_KAFKA, &["list topics", "list groups", "list transactions"]);
}

#[test]
fn by_http() {
    check_calls(BY_HTTP);
}
