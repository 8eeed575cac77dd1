//! The tables of OpenWire in `docs/reference/conversions.md`, against each protocol that has queues.

use std::collections::BTreeSet;

use posthouse_testkit::openwire::primitives::read_map;
use posthouse_testkit::openwire::*;
use posthouse_testkit::{Broker, Options};

use super::views::Protocol::{Amqp10, Amqp091, Http, Mqtt, Stomp};
use super::views::{Clients, Protocol};

const COLUMNS: [(Protocol, usize); 5] = [(Amqp091, 1), (Amqp10, 2), (Mqtt, 3), (Stomp, 4), (Http, 1)];

/// What OpenWire sends and gets back, and what AMQP 0-9-1 and HTTP, AMQP 1.0, MQTT and STOMP get of it. The notation
/// is that of `pairs.rs`. The annotations of JMS are left out.
const SENT: &str = "
text=a | body=a | value=a | body=a | body=a
bytes=a | body=a | body=a | body=a | body=a
object=a | body=a content_type=OBJECT | body=a content-type=OBJECT | body=a content-type=OBJECT \
  | body=a content-type=OBJECT
stream=true | body=0x005376c0020141 type=amqp-1.0 | value=[true] | body=0x005376c0020141 \
  | body=0x005376c0020141 type=amqp-1.0
persistent=true | delivery_mode=2 | durable=true | qos=1 | persistent=true
correlation=c | correlation_id=c | correlation-id=c | correlation=c | correlation-id=c
type=t | type=t | subject=t | | type=t
timestamp=1700000000123 | timestamp=1700000000 h.JMSTimestamp=1700000000123 | creation-time=1700000000123 \
  | u.JMSTimestamp=1700000000123 | timestamp=1700000000 JMSTimestamp=1700000000123
group=g | h.x-message-group=g app_id=g | group-id=g | | x-message-group=g app-id=g
reply=queue://r | reply_to=r | reply-to=r | response=$queue/r | reply-to=/reply-queue/r
reply=topic://r.1 | reply_to=r.1 | reply-to=r.1 | response=r/1 | reply-to=/topic/r.1
p.colour=red | h.colour=red | p.colour=red | u.colour=red | colour=red
p.JMS_AMQP_ContentType=a/b | content_type=a/b h.JMS_AMQP_ContentType=a/b | content-type=a/b p.JMS_AMQP_ContentType=a/b \
  | content-type=a/b u.JMS_AMQP_ContentType=a/b | content-type=a/b JMS_AMQP_ContentType=a/b
";

/// What all those messages have.
const OF_ALL: &str = " | exchange=amq.topic routing_key=a.b message_id=ID priority=4 \
  | a.x-exchange=amq.topic a.x-routing-key=a.b message-id=ID priority=4 to=a.b | topic=a/b \
  | destination=/topic/a.b amqp-message-id=ID priority=4";

/// What OpenWire gets, and what the same protocols send for that.
const RECEIVED: &str = "
bytes=a | body=a | body=a | body=a | body=a
text=a | | value=a | body=a utf8=1 |
text=a p.JMS_AMQP_ContentType=text/xml | body=a content_type=text/xml | body=a content-type=text/xml \
  | body=a content-type=text/xml | body=a content-type=text/xml
object=a p.JMS_AMQP_ContentType=OBJECT | body=a content_type=OBJECT | body=a content-type=OBJECT | |
text=a | body=a h.x-opt-jms-msg-type=5 | body=a a.x-opt-jms-msg-type=5 | |
persistent=true | delivery_mode=2 | durable=true | qos=1 | persistent=true
priority=9 | priority=200 | priority=9 | | priority=10
lives=1000000 | expiration=1000000 | ttl=1000000 | expiry=1000 | expiration=1000000
id=ID:m | message_id=m | message-id=ID:m | | amqp-message-id=m
correlation=c | correlation_id=c | correlation-id=c | correlation=c | correlation-id=c
timestamp=1700000000000 | timestamp=1700000000 | creation-time=1700000000000 | | timestamp=1700000000
type=t | type=t | subject=t | | type=t
user=guest | user_id=guest | user-id=guest | | user-id=guest
group=g | h.x-message-group=g | group-id=g | | x-message-group=g
 | app_id=shop h.x-delay=1 reply_to=/exchanges/x/k | | | app-id=shop
reply=queue://r | reply_to=r | reply-to=/queues/r | | reply-to=/queue/r
reply=topic://r.1 | reply_to=topic://r.1 | reply-to=/exchanges/amq.topic/r.1 | response=r/1 | reply-to=/topic/r.1
p.colour=red | h.colour=red | p.colour=red | u.colour=red | colour=red
p.x-own=v | h.x-own=v | a.x-own=v | | x-own=v
";

fn rows(table: &str) -> Vec<Vec<String>> {
    let table = table.replace("OBJECT", "application/x-java-serialized-object");
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect();
    table.lines().filter(|row| !row.is_empty()).map(cells).collect()
}

fn sorted(fields: &str) -> Vec<String> {
    BTreeSet::from_iter(fields.split_whitespace().map(str::to_owned)).into_iter().collect()
}

/// Returns a message of bytes, unless the fields give it another body.
fn message_of<'a>(peer: &mut OpenWirePeer, fields: &'a str) -> Message<'a> {
    let plain = peer.text(Destination::topic("a.b"), "a");
    let mut message =
        Message { kind: MessageKind::Bytes, content: None, is_persistent: false, ..plain.clone() };
    for (name, value) in fields.split(' ').map(|field| field.split_once('=').unwrap()) {
        match name {
            "text" => (message.kind, message.content) = (plain.kind, plain.content),
            "bytes" => message.content = Some(value.as_bytes()),
            "object" => (message.kind, message.content) = (MessageKind::Object, Some(value.as_bytes())),
            "stream" => (message.kind, message.content) = (MessageKind::Stream, Some(&[1, 1][..])),
            "persistent" => message.is_persistent = true,
            "correlation" => message.correlation_id = Some(value.into()),
            "type" => message.jms_type = Some(value.into()),
            "timestamp" => message.timestamp = value.parse().unwrap(),
            "group" => message.group_id = Some(value.into()),
            "reply" if value.starts_with("queue://") => {
                message.reply_to = Some(Destination::queue(&value[8..]))
            }
            "reply" => message.reply_to = Some(Destination::topic(&value[8..])),
            _ => message.properties = map_of(&[(&name[2..], Primitive::String(value.into()))]),
        }
    }
    message
}

/// Leaves out the defaults, and what the broker makes up.
fn fields_of(message: &Message<'_>) -> Vec<String> {
    assert_eq!(message.destination, Destination::topic("a.b"));
    let body = match message.kind {
        MessageKind::Stream => (message.content == Some(b"\x01\x01")).to_string(),
        _ => text_of(message),
    };
    let text = |text: &Option<Text<'_>>| text.as_deref().map(str::to_owned);
    let number = |number: i64, defaults: &[i64]| (!defaults.contains(&number)).then(|| number.to_string());
    let arrival = message.broker_in_time;
    let kind = format!("{:?}", message.kind).to_lowercase();
    let fields = [
        (&*kind, Some(body).filter(|body| !body.is_empty())),
        ("id", message.message_id.text_view.as_ref().map(|_| message.message_id.to_string())),
        ("persistent", message.is_persistent.then(|| "true".to_owned())),
        ("priority", number(message.priority.into(), &[4])),
        ("lives", number(message.expiration - arrival, &[-arrival])),
        ("timestamp", number(message.timestamp, &[0, arrival])),
        ("correlation", text(&message.correlation_id)),
        ("type", text(&message.jms_type)),
        ("user", text(&message.user_id)),
        ("group", text(&message.group_id)),
        ("reply", message.reply_to.as_ref().map(Destination::to_string)),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let properties = message.properties.into_iter().flat_map(|map| read_map(map).unwrap()).map(|entry| {
        match entry.unwrap() {
            (name, Primitive::String(text)) => format!("p.{name}={text}"),
            other => format!("{other:?}"),
        }
    });
    BTreeSet::from_iter(fields.chain(properties)).into_iter().collect()
}

fn subscriber(broker: &Broker) -> OpenWirePeer {
    let mut peer = OpenWirePeer::guest(broker.openwire_address());
    peer.consume(1, Destination::topic("a.b"));
    peer
}

#[test]
fn each_protocol_receives_what_the_table_says_from_openwire() {
    let broker = Broker::start(Options::memory().http().stomp().openwire());
    let (mut clients, mut subscriber) = (Clients::of_queues(&broker), subscriber(&broker));
    let (mut sender, of_all) = (OpenWirePeer::guest(broker.openwire_address()), &rows(OF_ALL)[0]);
    for row in rows(SENT) {
        let message = message_of(&mut sender, &row[0]);
        let id = format!("={}", message.message_id);
        sender.call(message);
        assert_eq!(fields_of(&subscriber.message()), sorted(&row[0]));
        for (protocol, column) in COLUMNS {
            let mut got = clients.receive(protocol);
            got.retain(|field| !field.contains("x-opt-jms-") && !field.contains("x-jms-"));
            let expected = format!("{} {}", row[column], of_all[column].replace("=ID", &id));
            assert_eq!(got, sorted(&expected), "{} to {protocol:?}", row[0]);
        }
    }
}

#[test]
fn openwire_receives_what_the_table_says_from_each_protocol() {
    let broker = Broker::start(Options::memory().http().stomp().openwire());
    let (mut clients, mut subscriber) = (Clients::of_queues(&broker), subscriber(&broker));
    let mut ids = BTreeSet::new();
    for row in rows(RECEIVED) {
        for (protocol, column) in COLUMNS.into_iter().filter(|(_, column)| !row[*column].is_empty()) {
            clients.publish(protocol, &row[column]);
            let message = subscriber.message();
            assert_eq!(fields_of(&message), sorted(&row[0]), "{} from {protocol:?}", row[column]);
            assert!(
                ids.insert(MessageId { text_view: None, ..message.message_id }.to_string()),
                "a repeated id"
            );
        }
    }
}
