//! The table of `docs/reference/conversions.md`, for every pair of protocols.

use std::collections::BTreeSet;

use posthouse_testkit::{Broker, Options};

use super::views::Protocol::{Amqp10, Amqp091, Http, Kafka, Mqtt, Stomp, Stream};
use super::views::{Clients, Protocol};

/// Each row has a cell for AMQP 0-9-1 and HTTP, for AMQP 1.0 and the stream protocol, for MQTT, for STOMP and for
/// Kafka.
///
/// A cell with fields is published, and is exactly what its protocol receives from each publisher of the row. With
/// `SENT -> RECEIVED` the two differ, and either may be missing. A dash is neither. `h.` marks a header, `a.` an
/// annotation, `p.` an application property, `u.` a user property and `k.` a header of Kafka.
const TABLE: &str = "
body=text | body=text | body=text | body=text | body=text
body=0xff00 | body=0xff00 | body=0xff00 | body=0xff00 | body=0xff00
-> body=text | value=text | -> body=text | -> body=text | -> body=text
-> body=text | -> value=text | body=text utf8=1 | -> body=text | -> body=text
body=0x00537741 type=amqp-1.0 | value=true | -> body=0x00537741 | body=0x00537741 type=amqp-1.0 \
  | -> body=0x00537741 k.type=amqp-1.0
delivery_mode=2 | durable=true | qos=1 | persistent=true | -
priority=7 | priority=7 | - | priority=7 | -
-> priority=4 h.x-opt-jms-msg-type=5 | a.x-opt-jms-msg-type=5 -> priority=4 a.x-opt-jms-msg-type=5 | - \
  | -> priority=4 x-opt-jms-msg-type=5 | -> k.x-opt-jms-msg-type=5
expiration=1000000 | ttl=1000000 | expiry=1000 | expiration=1000000 | -
content_type=a/b | content-type=a/b | content-type=a/b | content-type=a/b | -> k.content-type=a/b
content_encoding=gzip | content-encoding=gzip | - | content-encoding=gzip | -> k.content-encoding=gzip
message_id=m | message-id=m | - | amqp-message-id=m | -> k.message-id=m
correlation_id=c | correlation-id=c | correlation=c | correlation-id=c | -> k.correlation-id=c
-> h.x-message-id=LONG | message-id=LONG | - | -> x-message-id=LONG | -> k.x-message-id=LONG
-> h.x-correlation-id=LONG | correlation-id=LONG | -> correlation=LONG | -> x-correlation-id=LONG \
  | -> k.x-correlation-id=LONG
-> h.x-correlation-id=LONG | -> correlation-id=LONG a.x-correlation-id=LONG | correlation=LONG \
  | -> x-correlation-id=LONG | -> k.x-correlation-id=LONG
timestamp=1700000000 | creation-time=1700000000000 | - | timestamp=1700000000 | -
type=t | a.x-basic-type=t | - | type=t | -> k.type=t
-> type=t | subject=t | - | -> type=t | -> k.type=t
user_id=guest | user-id=guest | - | user-id=guest | -
app_id=shop | -> group-id=shop | - | app-id=shop | -> k.app-id=shop
cluster_id=c | - | - | - | -
-> h.x-message-group=g app_id=g | group-id=g | - | -> x-message-group=g app-id=g | -> k.x-message-group=g k.app-id=g
h.x-message-group=g | -> group-id=g a.x-message-group=g | - | x-message-group=g | k.x-message-group=g
-> h.x-message-group=g h.JMSXGroupID=g | -> group-id=g a.x-message-group=g p.JMSXGroupID=g | -> u.JMSXGroupID=g \
  | JMSXGroupID=g -> JMSXGroupID=g x-message-group=g | -> k.x-message-group=g k.JMSXGroupID=g
h.x-opt-delivery-time=5 | a.x-opt-delivery-time=5 | - | -> x-opt-delivery-time=5 | -> k.x-opt-delivery-time=5
-> h.x-opt-delivery-time=5 | -> a.x-opt-delivery-time=5 | u.x-opt-delivery-time=5 | -> x-opt-delivery-time=5 \
  | -> k.x-opt-delivery-time=5
h.x-delay=1 -> h.x-delay=-1 | a.x-delay=1 -> a.x-delay=-1 | - | x-delay=1 -> x-delay=-1 | -> k.x-delay=-1
-> h.x-delay=-1 | -> a.x-delay=-1 | - | AMQ_SCHEDULED_DELAY=1 -> x-delay=-1 | -> k.x-delay=-1
h.CC=[k] | a.x-cc=[k] | - | - | -
h.x-own=v | a.x-own=v | - | x-own=v | k.x-own=v
h.colour=red h.size=7 | p.colour=red p.size=7 | u.colour=red u.size=7 | colour=red size=7 | k.colour=red k.size=7
h.list=[k] | - | - | - | -
- | to=/queues/elsewhere a.own=v p.CC=k | - | - | -
reply_to=a:b | reply-to=/queues/a%3Ab | -> response=$queue/a:b | reply-to=a:b -> reply-to=/reply-queue/a:b \
  | -> k.reply-to=a:b
-> reply_to=/queue/r | -> reply-to=/queues/r | -> response=$queue/r | reply-to=/queue/r | -> k.reply-to=/queue/r
-> reply_to=/topic/r.1 | -> reply-to=/exchanges/amq.topic/r.1 | -> response=r/1 | reply-to=/topic/r.1 \
  | -> k.reply-to=/topic/r.1
-> reply_to=/exchange/a%2Fb/k | -> reply-to=/exchanges/a%2Fb/k | - | reply-to=/exchange/a%2Fb/k \
  | -> k.reply-to=/exchange/a%2Fb/k
reply_to=/exchanges/a%2Fb/k | reply-to=/exchanges/a%2Fb/k | - | -> reply-to=/exchange/a%2Fb/k \
  | -> k.reply-to=/exchanges/a%2Fb/k
-> reply_to=queue://r | reply-to=queue://r | -> response=$queue/r | -> reply-to=/reply-queue/r | -> k.reply-to=queue://r
-> reply_to=topic://r.1 | reply-to=topic://r.1 | -> response=r/1 | -> reply-to=/topic/r.1 | -> k.reply-to=topic://r.1
-> reply_to=r h.x-opt-jms-reply-to=1 | reply-to=r a.x-opt-jms-reply-to=1 | -> response=r \
  | -> reply-to=/topic/r x-opt-jms-reply-to=1 | -> k.reply-to=r k.x-opt-jms-reply-to=1
-> reply_to=/exchanges/amq.topic/r.1 h.x-reply-to-topic=r.1 | reply-to=/exchanges/amq.topic/r.1 | -> response=r/1 \
  | -> reply-to=/topic/r.1 x-reply-to-topic=r.1 | -> k.reply-to=/exchanges/amq.topic/r.1 k.x-reply-to-topic=r.1
h.x-reply-to-topic=r.1 | -> reply-to=/exchanges/amq.topic/r.1 a.x-reply-to-topic=r.1 | response=r/1 \
  | -> reply-to=/topic/r.1 x-reply-to-topic=r.1 | k.x-reply-to-topic=r.1
h.x-kafka-key=k | a.x-kafka-key=k | u.x-kafka-key=k | x-kafka-key=k | key=k
h.x-kafka-tombstone=true | a.x-kafka-tombstone=true | u.x-kafka-tombstone=true | x-kafka-tombstone=true | null=true
-> timestamp=1700000000 | -> creation-time=1700000000000 | - | -> timestamp=1700000000 | time=1700000000123
-> h.twice=a | -> p.twice=a | -> u.twice=a | -> twice=a | k.twice=a k.twice=b
- | - | - | - | k.CC=k k.x-delay=1 k.x-kafka-key=k k.x-kafka-tombstone=true
";

/// Each protocol, and its column. The last two know only streams.
const COLUMNS: [(Protocol, usize); 7] =
    [(Amqp091, 0), (Amqp10, 1), (Mqtt, 2), (Stomp, 3), (Http, 0), (Stream, 1), (Kafka, 4)];

/// Returns a row with what all messages of a publisher have: where they were published, and Kafka's persistence.
/// MQTT reads a stream with the QoS of its subscription.
fn origin(publisher: Protocol, has_stream: bool) -> &'static str {
    match publisher {
        Kafka => {
            "exchange=t routing_key=0 delivery_mode=2 | a.x-exchange=t a.x-routing-key=0 durable=true \
             | topic=$stream/t-0 u.x-exchange=t u.x-routing-key=0 qos=1 | destination=/exchange/t/0 persistent=true |"
        }
        Stream => {
            "routing_key=t-0 | a.x-routing-key=t-0 | topic=$stream/t-0 qos=1 u.x-routing-key=t-0 \
             | destination=/queue/t-0 | k.x-routing-key=t-0"
        }
        _ if has_stream => {
            "exchange=amq.topic routing_key=a.b | a.x-exchange=amq.topic a.x-routing-key=a.b \
             | topic=$stream/t-0 qos=1 u.x-exchange=amq.topic u.x-routing-key=a.b | destination=/topic/a.b \
             | k.x-exchange=amq.topic k.x-routing-key=a.b"
        }
        _ => {
            "exchange=amq.topic routing_key=a.b | a.x-exchange=amq.topic a.x-routing-key=a.b | topic=a/b \
             | destination=/topic/a.b"
        }
    }
}

/// Returns what a protocol sends, and what it receives.
fn sides(cell: &str) -> (&str, &str) {
    let cell = if cell.trim() == "-" { "" } else { cell };
    cell.split_once("->").unwrap_or((cell, cell))
}

fn check(mut clients: Clients, columns: &[(Protocol, usize)]) {
    let mut wrong = Vec::new();
    for row in TABLE.replace("LONG", &"l".repeat(256)).trim().lines() {
        let cells = Vec::from_iter(row.split('|').map(sides));
        for (publisher, sent) in columns.iter().map(|&(protocol, column)| (protocol, cells[column].0.trim()))
        {
            if sent.is_empty() {
                continue;
            }
            clients.publish(publisher, sent);
            let origins = Vec::from_iter(origin(publisher, columns.len() == COLUMNS.len()).split('|'));
            for &(consumer, column) in columns {
                let expected = format!("{} {}", cells[column].1, origins[column]);
                let expected = match (publisher, consumer) {
                    (Stream, Stream) => sent.to_owned(),
                    // Nothing delays a message that enters its stream directly.
                    (Stream, _) => expected.replace("x-delay=-", "x-delay="),
                    _ => expected,
                };
                let expected = Vec::from_iter(BTreeSet::from_iter(expected.split_whitespace()));
                let got = clients.receive(consumer);
                if got != expected {
                    wrong.push(format!(
                        "{sent} from {publisher:?} to {consumer:?}: expected {expected:?}, got {got:?}"
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_protocol_receives_what_the_table_says_from_each() {
    let broker = Broker::start(Options::memory().http().stomp());
    check(Clients::of_queues(&broker), &COLUMNS[..5]);
}

#[test]
fn each_protocol_reads_from_a_stream_what_the_table_says_from_each() {
    let broker = Broker::start(Options::memory().http().stomp().streams().kafka());
    check(Clients::of_stream(&broker), &COLUMNS);
}
