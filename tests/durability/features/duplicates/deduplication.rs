//! Deduplication across restarts and crashes: the values of queued messages are known again, and dropped duplicates
//! stay dropped.

use posthouse_testkit::{Broker, FieldValue, Options, Peer, Properties, Publish, Queue, table, text};

use crate::durability::padded;

fn declare(peer: &mut Peer) {
    declare_as(peer, "classic");
}

fn declare_as(peer: &mut Peer, queue_type: &str) {
    let mut arguments = table([("x-message-deduplication", FieldValue::Bool(true))]);
    arguments.0.push(("x-queue-type".to_owned(), text(queue_type)));
    peer.declare(1, &Queue { arguments, ..Queue::durable("once") });
}

fn priority(number: u32) -> Option<u8> {
    Some((number % 10) as u8)
}

/// Publishes a persistent message per number, with the number as its value and its last digit as priority, and waits
/// for the confirms.
fn publish(peer: &mut Peer, numbers: impl Iterator<Item = u32> + Clone, bytes: usize) {
    peer.open_channel(9);
    peer.select_confirms(9);
    let count = numbers.clone().count() as u64;
    peer.send_bytes(&encoded(numbers, bytes));
    peer.confirmed_up_to(9, count);
    peer.close_channel(9);
}

fn encoded(numbers: impl Iterator<Item = u32>, bytes: usize) -> Vec<u8> {
    let mut encoded = Vec::new();
    for number in numbers {
        let headers = Some(table([("x-deduplication-header", text(&number.to_string()))]));
        let properties = Properties {
            headers,
            delivery_mode: Some(2),
            priority: priority(number),
            ..Properties::default()
        };
        let body = padded(number, bytes);
        Publish { properties, body: body.as_bytes(), ..Publish::to("", "once") }.write(
            9,
            131_072,
            &mut encoded,
        );
    }
    encoded
}

#[test]
fn duplicates_are_found_after_a_crash() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer);
    publish(&mut peer, (0..50).chain(0..50), 1);
    let first = peer.get(1, "once", false).expect("a message");
    peer.ack(1, first.tag);
    // Confirmed after the acknowledgement, which is on disk by then.
    publish(&mut peer, 100..101, 1);
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    assert_eq!(peer.counts(1, "once").0, 50);
    publish(&mut peer, 0..50, 1);
    let expected: Vec<String> = (1..50).chain([100, 0]).map(|number| number.to_string()).collect();
    assert_eq!(peer.drain(1, "once"), expected);
    peer.close();
    broker.stop();
    broker.check();
}

#[test]
fn duplicates_of_messages_in_segments_are_found_after_a_restart() {
    let mut broker = Broker::start(Options::log().set("POSTHOUSE__MEMORY__BUDGET", "16MiB"));
    let mut peer = broker.peer();
    declare(&mut peer);
    publish(&mut peer, 0..900, 60_000);
    peer.close();
    broker.restart();
    let mut peer = broker.peer();
    publish(&mut peer, (0..900).step_by(50).chain(900..902), 60_000);
    assert_eq!(peer.counts(1, "once").0, 902);
}

#[test]
fn duplicates_are_found_after_a_crash_in_quorum_queues() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare_as(&mut peer, "quorum");
    publish(&mut peer, (0..50).chain(0..50), 1);
    let first = peer.get(1, "once", false).expect("a message");
    assert_eq!(first.text(), "9", "the most urgent");
    peer.ack(1, first.tag);
    publish(&mut peer, 100..101, 1);
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    assert_eq!(peer.counts(1, "once").0, 50);
    publish(&mut peer, 0..50, 1);
    let mut bodies = peer.drain(1, "once");
    bodies.sort_by_key(|body| body.parse::<u32>().expect("a number"));
    let expected: Vec<String> = (0..50).chain([100]).map(|number| number.to_string()).collect();
    assert_eq!(bodies, expected);
    peer.close();
    broker.stop();
    broker.check();
}

/// The values of removed messages are known after a crash, in queues of every type.
#[test]
fn deduplication_window_survives_crashes() {
    for queue_type in ["classic", "quorum"] {
        let mut broker = Broker::start(Options::log());
        let mut peer = broker.peer();
        let window = [
            ("x-message-deduplication", FieldValue::Bool(true)),
            ("x-cache-size", FieldValue::I32(100_000)),
            ("x-queue-type", text(queue_type)),
        ];
        peer.declare(1, &Queue { arguments: table(window), ..Queue::durable("once") });
        publish(&mut peer, (0..50).chain(0..50), 1);
        assert_eq!(peer.drain(1, "once").len(), 50);
        publish(&mut peer, 100..101, 1);
        broker.kill();
        broker.start_again();
        let mut peer = broker.peer();
        publish(&mut peer, 0..103, 1);
        assert_eq!(peer.drain(1, "once").len(), 53, "{queue_type}");
        // From here on the window is in a checkpoint.
        peer.close();
        broker.restart();
        let mut peer = broker.peer();
        publish(&mut peer, 0..105, 1);
        assert_eq!(peer.drain(1, "once").len(), 2, "{queue_type}");
        peer.close();
        broker.stop();
        broker.check();
    }
}

/// The broker is killed during publishing; afterwards the publisher repeats all unconfirmed messages, and more.
#[test]
fn messages_repeated_after_a_crash_enter_once() {
    const ROUND: u32 = 3_000;
    let rounds: u32 = if std::env::var_os("POSTHOUSE_LONG").is_some() { 5 } else { 2 };
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let window = [
        ("x-message-deduplication", FieldValue::Bool(true)),
        ("x-cache-ttl", FieldValue::I64(3_600_000)),
        ("x-max-priority", FieldValue::I32(5)),
    ];
    peer.declare(1, &Queue { arguments: table(window), ..Queue::durable("once") });
    let (mut confirmed, mut got) = (0, Vec::new());
    for round in 1..=rounds {
        peer.open_channel(9);
        peer.select_confirms(9);
        let from = confirmed.max(200) - 200;
        peer.send_bytes(&encoded(from..round * ROUND, 1));
        peer.confirmed_up_to(9, u64::from((round * ROUND - from) / 3));
        confirmed = from + (round * ROUND - from) / 3;
        broker.kill();
        broker.start_again();
        peer = broker.peer();
        let taken = peer.drain(1, "once");
        got.extend(taken.iter().map(|body| body.parse::<u32>().expect("a number")));
        // A clean stop, so that the removal of these messages is on disk.
        peer.close();
        broker.restart();
        peer = broker.peer();
    }
    publish(&mut peer, confirmed.max(500) - 500..rounds * ROUND, 1);
    got.extend(peer.drain(1, "once").iter().map(|body| body.parse::<u32>().expect("a number")));
    got.sort_unstable();
    assert_eq!(got, (0..rounds * ROUND).collect::<Vec<_>>());
    peer.close();
    broker.stop();
    broker.check();
}
