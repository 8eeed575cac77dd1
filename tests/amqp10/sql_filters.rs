//! SQL filters follow RabbitMQ's rules, and JMS selectors those of Java.

use std::time::UNIX_EPOCH;

use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{OwnedMap, Symbol};
use posthouse_amqp10::types::{Descriptor, Value, Writer};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Options, Queue, table, text};

use super::jms::durable;

const SQL: &str = "amqp:sql-filter";
const JMS: &str = "apache.org:selector-filter:string";
const PLACED_MS: i64 = 1_700_000_000_123;

const TRUE: &[&str] = &[
    "cents / 100 > 7",
    "cents / 100 = 7.5",
    "cents % 100 = 50 AND -cents % 100 = -50",
    "placed = 1700000000123 AND placed % 1000 = 123 AND placed - 100000000 = 1699900000123",
    "placed < UTC() AND early = -5",
    "cents = 0750 AND cents = 7.5E+2 AND +cents = 750",
    "cents IN (missing, 'a', TRUE, 700 + 50)",
    "cents <> 'a' AND cents != TRUE",
    "word LIKE '!t_a' ESCAPE '!' AND word > \"s\" AND word = 0x746561",
    "[a[[0]]] = 1 AND between = 2 AND NOT between = 3",
    "huge > 9223372036854775807",
    "p.message_id = 7 AND p.message_id + 1 = 8 AND h.priority = 4",
    "p.correlation_id = 0x11111111111111111111111111111111 AND key = p.correlation_id",
    "5 OR TRUE",
    // As filters for release 0.4 are written.
    "placed = 1700000000 AND placed BETWEEN 1699999999 AND 1700000001 AND cents not between 1 and 2",
    "p.message_id = '7' AND p.message_id IN ('7') AND key LIKE 'urn:uuid:1%'",
    "key = 'urn:uuid:11111111-1111-1111-1111-111111111111'",
];
const FALSE: &[&str] =
    &["cents / 100 = 7", "placed = 1700000000124", "word > 1", "TRUE > FALSE", "cents IN (missing)"];
const UNKNOWN: &[&str] = &[
    "cents / 0 > 1",
    "cents / 0.0 > 1",
    "cents % 0 = 0",
    "cents % 2.0 = 0",
    "+word = 'tea'",
    "missing <> 1",
];

fn publish_order(peer: &mut Amqp10Peer, address: &str) {
    let (mut payload, uuid) = (Vec::new(), Value::Uuid([0x11; 16]));
    let mut writer = Writer::new(&mut payload);
    writer.composite(0x70, |header| _ = header.bool(true));
    writer.composite(0x73, |properties| _ = properties.ulong(7).null().null().string("s").null().value(uuid));
    writer.descriptor(Descriptor::Code(0x74)).map(|map| {
        map.string("cents").int(750).string("word").string("tea").string("long").string(&"x".repeat(300));
        map.string("a[0]").int(1).string("between").int(2).string("key").value(uuid);
        map.string("huge")
            .ulong(u64::MAX)
            .string("early")
            .timestamp(-5)
            .string("placed")
            .timestamp(PLACED_MS);
    });
    writer.descriptor(Descriptor::Code(0x77)).string("order");
    let out = peer.sender(address).unwrap();
    assert_eq!(peer.outcome(out, &payload, None), "accepted");
}

/// Starts a broker with one order in the queue `classic`, and one in the queue `stream`.
fn start() -> (Broker, Amqp10Peer) {
    let broker = Broker::start(Options::log());
    let mut peer = Amqp10Peer::guest(broker.address());
    for kind in ["classic", "stream"] {
        broker
            .peer()
            .declare(1, &Queue { arguments: table([("x-queue-type", text(kind))]), ..Queue::durable(kind) });
        publish_order(&mut peer, kind);
    }
    (broker, peer)
}

fn selects(peer: &mut Amqp10Peer, queue: &str, filters: &[(&str, Value<'_>)]) -> Result<bool, String> {
    let filter = OwnedMap::new(|map| {
        filters.iter().for_each(|(name, value)| _ = map.symbol(name).value(*value));
        if queue == "stream" {
            map.symbol("rabbitmq:stream-offset-spec").string("first");
        }
    });
    let browsing =
        Source { filter: filter.pairs(), distribution_mode: Some(Symbol("copy")), ..source(queue) };
    let link = peer.receiver("in", browsing)?;
    let texts = peer.texts(link);
    peer.detach(link, true);
    Ok(texts == ["order"])
}

#[test]
fn conditions_have_the_truth_values_of_rabbitmq() {
    let (_broker, mut peer) = start();
    for (conditions, expected) in [(TRUE, [true, false]), (FALSE, [false, true]), (UNKNOWN, [false, false])] {
        for sql in conditions {
            let both = [sql.to_string(), format!("NOT ({sql})")];
            let selected = both.map(|sql| selects(&mut peer, "stream", &[(SQL, Value::String(&sql))]));
            assert_eq!(selected, expected.map(Ok), "{sql}");
        }
    }
    for sql in ["TRUE) OR (TRUE", "(TRUE", "UTC(1) > 0", "cents %", "cents IN ()", "AMQP_SQL(TRUE)"] {
        assert!(selects(&mut peer, "stream", &[(SQL, Value::String(sql))]).is_err(), "{sql}");
    }
}

#[test]
fn utc_is_the_present_in_queues_and_streams() {
    let (_broker, mut peer) = start();
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let sql = format!("UTC() - {now_ms} > -1000 AND UTC() - {now_ms} < 60000");
    for queue in ["classic", "stream"] {
        assert_eq!(selects(&mut peer, queue, &[(SQL, Value::String(&sql))]), Ok(true), "{queue}");
    }
}

#[test]
fn jms_selector_keeps_its_rules_beside_an_sql_filter() {
    let (_broker, mut peer) = start();
    let both = [(SQL, Value::String("cents / 100 > 7")), (JMS, Value::String("cents / 100 = 07"))];
    assert_eq!(selects(&mut peer, "classic", &both), Ok(true));
    for jms in ["cents % 2 = 0", "UTC() > 0"] {
        assert!(selects(&mut peer, "classic", &[(JMS, Value::String(jms))]).is_err(), "{jms}");
    }
}

#[test]
fn property_filter_compares_milliseconds() {
    let (_broker, mut peer) = start();
    for ms in [PLACED_MS, PLACED_MS + 1] {
        let fields = OwnedMap::new(|map| _ = map.string("placed").timestamp(ms));
        let filter = ("amqp:application-properties-filter", Value::Map(fields.pairs()));
        assert_eq!(selects(&mut peer, "stream", &[filter]), Ok(ms == PLACED_MS));
    }
}

#[test]
fn subscription_keeps_its_rules_and_its_messages_when_the_setting_changes() {
    for (as_jms, sql) in [(true, "cents / 100 = 7"), (false, "cents / 100 > 7 AND placed < UTC()")] {
        let options = |as_jms: bool| Options::log().set("POSTHOUSE__AMQP__FILTERS_AS_JMS", as_jms);
        let filter = OwnedMap::new(|map| _ = map.symbol(SQL).string(sql));
        let subscribe = |broker: &Broker| {
            let mut peer = Amqp10Peer::guest(broker.address());
            (peer.receiver("name", Source { filter: filter.pairs(), ..durable("t") }).unwrap(), peer)
        };
        let mut broker = Broker::start(options(as_jms));
        publish_order(&mut subscribe(&broker).1, "topic://t");
        broker.stop();
        broker.start_again_with(options(!as_jms));
        let (link, mut peer) = subscribe(&broker);
        assert_eq!(peer.texts(link), ["order"], "{sql}");
    }
}
