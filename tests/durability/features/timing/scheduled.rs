//! Scheduled messages across restarts and SIGKILL: a confirmed one is delivered when it is due, and twice only with the
//! redelivered flag.
//!
//! Four cycles; 100 with `POSTHOUSE_LONG=1`.

use std::collections::HashSet;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, FieldValue, Options, Peer, Properties, Publish, Queue, TIMEOUT, table,
};

use crate::durability::{number_of, padded};

fn delayed(ms: u32) -> Properties {
    Properties { headers: Some(table([("x-delay", FieldValue::U32(ms))])), ..persistent() }
}

fn at(due_ms: u64) -> Properties {
    let headers = table([("x-deliver-at", FieldValue::I64(due_ms as i64))]);
    Properties { headers: Some(headers), ..persistent() }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn small_files() -> Options {
    Options::log()
        .set("POSTHOUSE__LOG__FILE_SIZE", "1MiB")
        .set("POSTHOUSE__LOG__FILES", "4")
        .set("POSTHOUSE__MEMORY__BUDGET", "16MiB")
}

fn publish(peer: &mut Peer, properties: Properties, body: &str) {
    peer.publish_with(1, &Publish { properties, body: body.as_bytes(), ..Publish::to("", "q") });
}

fn confirming(broker: &Broker) -> Peer {
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    peer.select_confirms(1);
    peer
}

#[test]
fn scheduled_messages_survive_restarts_and_are_delivered_in_order() {
    let mut broker = Broker::start(Options::log());
    let mut peer = confirming(&broker);
    let delays = [3_000, 700, 1, 2_000, 350];
    // In one write, so that all delays begin at the same time.
    let mut out = Vec::new();
    for delay in delays {
        let body = delay.to_string();
        let publish = Publish { properties: delayed(delay), body: body.as_bytes(), ..Publish::to("", "q") };
        publish.write(1, peer.frame_max, &mut out);
    }
    peer.send_bytes(&out);
    let transient = Properties { delivery_mode: Some(1), ..delayed(500) };
    publish(&mut peer, transient, "not kept");
    let far = Properties { headers: Some(table([("x-delay", FieldValue::I64(1 << 38))])), ..persistent() };
    publish(&mut peer, far, "for years");
    peer.confirmed(1, 7);
    broker.stop();
    let report = broker.check();
    assert!(report.contains("\nof them scheduled for later: "), "{report}");
    assert!(!report.contains("undefined"), "{report}");
    broker.start_again();
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    peer.consume(1, &Consume::no_ack("q"));
    assert_eq!(peer.messages(1, 5), ["1", "350", "700", "2000", "3000"]);
    peer.expect_quiet(1);
}

#[test]
fn messages_due_while_the_broker_was_down_are_delivered_at_once() {
    const COUNT: u64 = 6_000;
    let mut lead_ms = 1_000;
    // Repeated with more time if some messages were due before all were published.
    let (mut broker, mut expected) = loop {
        let broker = Broker::start(small_files());
        let mut peer = confirming(&broker);
        let base = now_ms() + lead_ms;
        let due = |number: u64| base + number * 7_919 % 1_201;
        let mut out = Vec::new();
        for number in 0..COUNT {
            let body = format!("{} {number:0900}", due(number));
            let publish =
                Publish { properties: at(due(number)), body: body.as_bytes(), ..Publish::to("", "q") };
            publish.write(1, peer.frame_max, &mut out);
        }
        peer.send_bytes(&out);
        peer.confirmed_up_to(1, COUNT);
        if now_ms() < base {
            break (broker, (0..COUNT).map(|number| (due(number), number)).collect::<Vec<_>>());
        }
        lead_ms *= 2;
    };
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    peer.consume(1, &Consume::no_ack("q"));
    let all = peer.messages(1, expected.len());
    let parts = all.iter().map(|body| body.split_once(' ').unwrap());
    let came: Vec<(u64, u64)> =
        parts.map(|(due, number)| (due.parse().unwrap(), number.parse().unwrap())).collect();
    expected.sort_unstable();
    assert!(came == expected, "they come in another order");
    broker.stop();
    broker.check();
}

/// Publishes enough messages for one slot of time that it is split, all of them before the first one is due. Returns
/// their times in the order of delivery.
fn crowd_a_slot(broker: &Broker) -> Vec<u64> {
    // More messages than a slot lists one by one.
    const COUNT: u64 = 40;
    let mut lead_ms = 2_048;
    loop {
        let mut peer = confirming(broker);
        // The start of a slot of one second.
        let base = now_ms() / 1_024 * 1_024 + lead_ms;
        let mut due: Vec<u64> = (0..COUNT).map(|number| base + number * 17 % 400).collect();
        for due in &due {
            publish(&mut peer, at(*due), &padded(*due, 1_000_000));
        }
        peer.confirmed(1, COUNT);
        if now_ms() < base {
            due.sort_unstable();
            return due;
        }
        // Some were due before they were published, and those have no order.
        peer.consume(1, &Consume::no_ack("q"));
        peer.messages(1, due.len());
        lead_ms *= 2;
    }
}

#[test]
fn crowded_time_slot_is_split_and_survives_crashes() {
    let mut broker = Broker::start(small_files());
    for killed_at in [0, 1, 20] {
        let expected = crowd_a_slot(&broker);
        let mut peer = broker.peer();
        let patience = Instant::now() + TIMEOUT;
        while peer.counts(1, "q").0 < killed_at {
            assert!(Instant::now() < patience, "nothing is handed over");
        }
        broker.kill();
        broker.check();
        broker.start_again();
        let mut peer = broker.peer();
        peer.consume(1, &Consume::no_ack("q"));
        let came: Vec<u64> = expected.iter().map(|_| number_of(peer.message(1).body)).collect();
        assert_eq!(came, expected);
        peer.expect_quiet(1);
    }
}

#[test]
fn killed_broker_loses_no_scheduled_message() {
    let cycles = if std::env::var_os("POSTHOUSE_LONG").is_some() { 100 } else { 4 };
    let mut broker = Broker::start(small_files());
    let (mut next, mut random) = (0u64, 0x5c4ed);
    let mut random = move |below: u64| {
        random = u64::wrapping_mul(random, 6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    for cycle in 0..cycles {
        let mut peer = confirming(&broker);
        let from = next;
        let wanted = 300 + random(1_500);
        let mut out = Vec::new();
        for number in from..from + wanted {
            let body = format!("{number:0600}");
            let properties = delayed(1 + random(700) as u32);
            let publish = Publish { properties, body: body.as_bytes(), ..Publish::to("", "q") };
            publish.write(1, peer.frame_max, &mut out);
        }
        peer.send_bytes(&out);
        next += wanted;
        let confirmed = 1 + random(wanted);
        peer.confirmed_up_to(1, confirmed);
        // Killed while due messages are delivered to the queue.
        let handed_over = random(confirmed.min(200)) as u32;
        let mut other = broker.peer();
        let patience = Instant::now() + TIMEOUT;
        while other.counts(1, "q").0 < handed_over {
            assert!(Instant::now() < patience, "nothing is handed over");
        }
        broker.kill();
        if cycle % 2 == 0 {
            broker.check();
        }
        broker.start_again();
        collect(&broker, from, from + confirmed, next);
    }
    broker.stop();
    broker.check();
}

/// Consumes the queue and checks that every message up to `confirmed` comes, and none twice.
fn collect(broker: &Broker, from: u64, confirmed: u64, sent: u64) {
    let mut peer = broker.peer();
    peer.consume(1, &Consume::no_ack("q"));
    // This message is due last.
    publish(&mut peer, delayed(1_000), "last");
    let mut seen = HashSet::new();
    loop {
        let message = peer.message(1);
        let text = message.text();
        if text == "last" {
            break;
        }
        let number: u64 = text.parse().unwrap();
        assert!((from..sent).contains(&number), "{number} was not sent in this cycle");
        assert!(seen.insert(number), "{number} came twice");
    }
    let missing: Vec<_> = (from..confirmed).filter(|number| !seen.contains(number)).collect();
    assert!(missing.is_empty(), "missing of {from}..{confirmed}: {missing:?}");
    // Until the broker has noticed that this consumer is gone, it would get messages of the next cycle.
    peer.close();
}

#[test]
fn recurring_messages_give_each_copy_once_across_crashes() {
    const SERIES: u64 = 20;
    const COPIES: u64 = 150;
    let mut broker = Broker::start(small_files());
    let mut peer = confirming(&broker);
    for series in 0..SERIES {
        let repeats = FieldValue::U32(COPIES as u32 - 1);
        let headers = Some(table([("x-deliver-every", FieldValue::U32(5)), ("x-deliver-repeat", repeats)]));
        let properties = Properties { headers, message_id: Some(series.to_string()), ..persistent() };
        publish(&mut peer, properties, &"x".repeat(1_000));
    }
    peer.confirmed_up_to(1, SERIES);
    for fifth in 1..=5 {
        let queued = || broker.ctl(&["list_queues", "messages"]).trim().parse::<u64>().ok();
        crate::management::eventually(|| queued().filter(|&count| count >= SERIES * COPIES * fifth / 5));
        broker.kill();
        broker.start_again();
    }
    let (mut peer, mut seen) = (broker.peer(), HashSet::new());
    peer.consume(1, &Consume::no_ack("q"));
    for _ in 0..SERIES * COPIES {
        assert_eq!(seen.replace(peer.message(1).properties().message_id), None);
    }
    assert_eq!(broker.ctl(&["list_scheduled", "id"]), "");
    peer.expect_quiet(1);
}
