//! Deduplication exchanges with a persistent window: it survives a crash together with the messages.

use posthouse_testkit::{
    Broker, Exchange, FieldTable, FieldValue, Method, Options, Peer, Properties, Publish, Queue,
    expect_method, table, text,
};

const EXCHANGE: &str = "once";
const QUEUE: &str = "bound";

fn on_disk() -> FieldTable {
    table([("x-cache-size", FieldValue::I32(100_000)), ("x-cache-persistence", text("disk"))])
}

fn declare(peer: &mut Peer) {
    let kind = "x-message-deduplication";
    peer.declare_exchange(
        1,
        &Exchange { durable: true, arguments: on_disk(), ..Exchange::named(EXCHANGE, kind) },
    );
    bind(peer, QUEUE, table([]));
}

fn bind(peer: &mut Peer, queue: &str, arguments: FieldTable) {
    peer.declare(1, &Queue { arguments, ..Queue::durable(queue) });
    peer.bind(1, queue, EXCHANGE, "");
}

/// Encodes messages with these numbers as values and bodies.
fn encoded(numbers: impl IntoIterator<Item = u32>, delivery_mode: u8, delay_ms: Option<i64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in numbers {
        let mut headers = table([("x-deduplication-header", text(&number.to_string()))]);
        headers.0.extend(delay_ms.map(|ms| ("x-delay".to_owned(), FieldValue::I64(ms))));
        let properties = Properties {
            headers: Some(headers),
            delivery_mode: Some(delivery_mode),
            priority: Some((number % 5) as u8),
            ..Properties::default()
        };
        let body = number.to_string();
        Publish { properties, body: body.as_bytes(), ..Publish::to(EXCHANGE, "") }
            .write(9, 131_072, &mut bytes);
    }
    bytes
}

/// Publishes in one batch and waits for the confirms.
fn publish(peer: &mut Peer, numbers: std::ops::Range<u32>, delivery_mode: u8) {
    let count = u64::from(numbers.end - numbers.start);
    peer.open_channel(9);
    peer.select_confirms(9);
    peer.send_bytes(&encoded(numbers, delivery_mode, None));
    peer.confirmed_up_to(9, count);
    peer.close_channel(9);
}

fn drained(peer: &mut Peer, queue: &str) -> Vec<u32> {
    let mut numbers: Vec<u32> =
        peer.drain(1, queue).iter().map(|body| body.parse().expect("a number")).collect();
    numbers.sort_unstable();
    numbers
}

fn killed(broker: &mut Broker) -> Peer {
    broker.kill();
    broker.start_again();
    broker.peer()
}

#[test]
fn value_of_a_consumed_message_stays_in_the_window_after_a_crash() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer);
    publish(&mut peer, 0..100, 2);
    // A crash loses these messages, and their values.
    publish(&mut peer, 100..105, 1);
    assert_eq!(drained(&mut peer, QUEUE).len(), 105);
    // Confirmed after the acknowledgements, which are on disk by then.
    publish(&mut peer, 200..201, 2);
    let mut peer = killed(&mut broker);
    publish(&mut peer, 0..201, 2);
    assert_eq!(drained(&mut peer, QUEUE), (100..201).collect::<Vec<_>>());
    // From here on the window is in a checkpoint, and the log is empty.
    peer.close();
    broker.restart();
    let mut peer = broker.peer();
    publish(&mut peer, 0..203, 2);
    assert_eq!(drained(&mut peer, QUEUE), [201, 202]);
    // Now the checkpoint and the log have a part of it.
    publish(&mut peer, 203..204, 2);
    let mut peer = killed(&mut broker);
    publish(&mut peer, 0..205, 2);
    assert_eq!(drained(&mut peer, QUEUE), [203, 204]);
    // A new exchange of the same name has an empty window.
    peer.send(1, &Method::ExchangeDelete { exchange: EXCHANGE, if_unused: false, nowait: false });
    expect_method!(peer, 1, Method::ExchangeDeleteOk {});
    declare(&mut peer);
    publish(&mut peer, 0..2, 2);
    assert_eq!(drained(&mut peer, QUEUE), [0, 1]);
    publish(&mut peer, 2..3, 2);
    let mut peer = killed(&mut broker);
    publish(&mut peer, 0..4, 2);
    assert_eq!(drained(&mut peer, QUEUE), [2, 3]);
    peer.close();
    broker.stop();
    broker.check();
}

/// The broker is killed during publishing; afterwards the publisher repeats all unconfirmed messages, and more. One of
/// the queues has a log record per priority, and one is not durable.
#[test]
fn messages_repeated_after_a_crash_enter_once() {
    const ROUND: u32 = 3_000;
    let rounds: u32 = if std::env::var_os("POSTHOUSE_LONG").is_some() { 5 } else { 2 };
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer);
    bind(&mut peer, "urgent", table([("x-max-priority", FieldValue::I32(5))]));
    let mut confirmed = 0;
    for round in 1..=rounds {
        peer.open_channel(9);
        peer.select_confirms(9);
        peer.declare(1, &Queue::named("transient"));
        peer.bind(1, "transient", EXCHANGE, "");
        let from = confirmed.max(200) - 200;
        peer.send_bytes(&encoded(from..round * ROUND, 2, None));
        // The broker is killed after some confirms.
        peer.confirmed_up_to(9, u64::from((round * ROUND - from) / 3));
        confirmed = from + (round * ROUND - from) / 3;
        peer = killed(&mut broker);
    }
    publish(&mut peer, confirmed.max(500) - 500..rounds * ROUND, 2);
    for queue in [QUEUE, "urgent"] {
        assert_eq!(drained(&mut peer, queue), (0..rounds * ROUND).collect::<Vec<_>>(), "{queue}");
    }
    peer.close();
    broker.stop();
    broker.check();
}

#[test]
fn value_refused_before_a_crash_is_accepted_after_it() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer);
    let full = table([("x-max-length", FieldValue::I32(3)), ("x-overflow", text("reject-publish"))]);
    bind(&mut peer, "small", full);
    peer.open_channel(9);
    peer.select_confirms(9);
    peer.send_bytes(&encoded(0..5, 2, None));
    for tag in [4, 5] {
        let nacked = expect_method!(peer, 9, Method::BasicNack { delivery_tag, .. } => delivery_tag);
        assert_eq!(nacked, tag);
    }
    expect_method!(peer, 9, Method::BasicAck { delivery_tag: 3, .. });
    let mut peer = killed(&mut broker);
    assert_eq!(drained(&mut peer, "small"), [0, 1, 2]);
    publish(&mut peer, 2..5, 2);
    assert_eq!(drained(&mut peer, "small"), [3, 4]);
    assert_eq!(drained(&mut peer, QUEUE), [0, 1, 2, 3, 3, 4, 4], "it did not refuse them");
}

/// The value of a scheduled message enters the window when the message is due.
#[test]
fn value_of_a_due_scheduled_message_stays_in_the_window_after_a_crash() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer);
    peer.open_channel(9);
    peer.select_confirms(9);
    peer.send_bytes(&encoded([0, 1, 0], 2, Some(1)));
    peer.confirmed_up_to(9, 3);
    peer.await_counts(1, QUEUE, (2, 0));
    // Confirmed after it, so the value is on disk.
    peer.send_bytes(&encoded([2], 2, None));
    expect_method!(peer, 9, Method::BasicAck { delivery_tag: 4, .. });
    let mut peer = killed(&mut broker);
    publish(&mut peer, 0..4, 2);
    assert_eq!(drained(&mut peer, QUEUE), [0, 1, 2, 3]);
}
