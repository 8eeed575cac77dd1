//! The table of `docs/reference/conversions.md`, for every pair of protocols.

use posthouse_testkit::{Broker, Options};

use super::views::{Clients, Protocol};

/// Each row has a cell for AMQP 0-9-1 and HTTP, for AMQP 1.0, for MQTT and for STOMP.
///
/// A cell with fields is published, and is exactly what its protocol receives from each publisher of the row. With
/// `SENT -> RECEIVED` the two differ, and either may be missing. A dash is neither. `h.` marks a header, `a.` an
/// annotation, `p.` an application property and `u.` a user property.
const TABLE: &str = "
body=text | body=text | body=text | body=text
body=0xff00 | body=0xff00 | body=0xff00 | body=0xff00
-> body=text | value=text | -> body=text | -> body=text
-> body=text | -> value=text | body=text utf8=1 | -> body=text
body=0x00537741 type=amqp-1.0 | value=true | -> body=0x00537741 | body=0x00537741 type=amqp-1.0
delivery_mode=2 | durable=true | qos=1 | persistent=true
priority=7 | priority=7 | - | priority=7
-> priority=4 h.x-opt-jms-msg-type=5 | a.x-opt-jms-msg-type=5 -> priority=4 a.x-opt-jms-msg-type=5 | - \
  | -> priority=4 x-opt-jms-msg-type=5
expiration=1000000 | ttl=1000000 | expiry=1000 | expiration=1000000
content_type=a/b | content-type=a/b | content-type=a/b | content-type=a/b
content_encoding=gzip | content-encoding=gzip | - | content-encoding=gzip
message_id=m | message-id=m | - | amqp-message-id=m
correlation_id=c | correlation-id=c | correlation=c | correlation-id=c
-> h.x-message-id=LONG | message-id=LONG | - | -> x-message-id=LONG
-> h.x-correlation-id=LONG | correlation-id=LONG | -> correlation=LONG | -> x-correlation-id=LONG
-> h.x-correlation-id=LONG | -> correlation-id=LONG a.x-correlation-id=LONG | correlation=LONG \
  | -> x-correlation-id=LONG
timestamp=1700000000 | creation-time=1700000000000 | - | timestamp=1700000000
type=t | a.x-basic-type=t | - | type=t
-> type=t | subject=t | - | -> type=t
user_id=guest | user-id=guest | - | user-id=guest
app_id=shop | -> group-id=shop | - | app-id=shop
cluster_id=c | - | - | -
-> h.x-message-group=g app_id=g | group-id=g | - | -> x-message-group=g app-id=g
h.x-message-group=g | -> group-id=g a.x-message-group=g | - | x-message-group=g
-> h.x-message-group=g h.JMSXGroupID=g | -> group-id=g a.x-message-group=g p.JMSXGroupID=g | -> u.JMSXGroupID=g \
  | JMSXGroupID=g -> JMSXGroupID=g x-message-group=g
h.x-opt-delivery-time=5 | a.x-opt-delivery-time=5 | - | -> x-opt-delivery-time=5
-> h.x-opt-delivery-time=5 | -> a.x-opt-delivery-time=5 | u.x-opt-delivery-time=5 | -> x-opt-delivery-time=5
h.x-delay=1 -> h.x-delay=-1 | a.x-delay=1 -> a.x-delay=-1 | - | x-delay=1 -> x-delay=-1
-> h.x-delay=-1 | -> a.x-delay=-1 | - | AMQ_SCHEDULED_DELAY=1 -> x-delay=-1
h.CC=[k] | a.x-cc=[k] | - | -
h.x-own=v | a.x-own=v | - | x-own=v
h.colour=red h.size=7 | p.colour=red p.size=7 | u.colour=red u.size=7 | colour=red size=7
h.list=[k] | - | - | -
- | to=/queues/elsewhere a.own=v p.CC=k | - | -
reply_to=a:b | reply-to=/queues/a%3Ab | -> response=$queue/a:b | reply-to=a:b -> reply-to=/reply-queue/a:b
-> reply_to=/queue/r | -> reply-to=/queues/r | -> response=$queue/r | reply-to=/queue/r
-> reply_to=/topic/r.1 | -> reply-to=/exchanges/amq.topic/r.1 | -> response=r/1 | reply-to=/topic/r.1
-> reply_to=/exchange/a%2Fb/k | -> reply-to=/exchanges/a%2Fb/k | - | reply-to=/exchange/a%2Fb/k
reply_to=/exchanges/a%2Fb/k | reply-to=/exchanges/a%2Fb/k | - | -> reply-to=/exchange/a%2Fb/k
-> reply_to=queue://r | reply-to=queue://r | -> response=$queue/r | -> reply-to=/reply-queue/r
-> reply_to=topic://r.1 | reply-to=topic://r.1 | -> response=r/1 | -> reply-to=/topic/r.1
-> reply_to=r h.x-opt-jms-reply-to=1 | reply-to=r a.x-opt-jms-reply-to=1 | -> response=r \
  | -> reply-to=/topic/r x-opt-jms-reply-to=1
-> reply_to=/exchanges/amq.topic/r.1 h.x-reply-to-topic=r.1 | reply-to=/exchanges/amq.topic/r.1 | -> response=r/1 \
  | -> reply-to=/topic/r.1 x-reply-to-topic=r.1
h.x-reply-to-topic=r.1 | -> reply-to=/exchanges/amq.topic/r.1 a.x-reply-to-topic=r.1 | response=r/1 \
  | -> reply-to=/topic/r.1 x-reply-to-topic=r.1
";

/// Each protocol, its column, and how it learns where a message was published.
const COLUMNS: [(Protocol, usize, &str); 5] = [
    (Protocol::Amqp091, 0, "exchange=amq.topic routing_key=a.b"),
    (Protocol::Amqp10, 1, "a.x-exchange=amq.topic a.x-routing-key=a.b"),
    (Protocol::Mqtt, 2, "topic=a/b"),
    (Protocol::Stomp, 3, "destination=/topic/a.b"),
    (Protocol::Http, 0, "exchange=amq.topic routing_key=a.b"),
];

/// Returns what a protocol sends, and what it receives.
fn sides(cell: &str) -> (&str, &str) {
    let cell = if cell.trim() == "-" { "" } else { cell };
    cell.split_once("->").unwrap_or((cell, cell))
}

#[test]
fn each_protocol_receives_what_the_table_says_from_each() {
    let broker = Broker::start(Options::memory().http().stomp());
    let (mut clients, mut wrong) = (Clients::new(&broker), Vec::new());
    for row in TABLE.replace("LONG", &"l".repeat(256)).trim().lines() {
        let cells = Vec::from_iter(row.split('|').map(sides));
        for (publisher, sent) in COLUMNS.map(|(protocol, column, _)| (protocol, cells[column].0.trim())) {
            if sent.is_empty() {
                continue;
            }
            clients.publish(publisher, sent);
            for (consumer, column, origin) in COLUMNS {
                let mut expected =
                    Vec::from_iter(cells[column].1.split_whitespace().chain(origin.split(' ')));
                expected.sort_unstable();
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
