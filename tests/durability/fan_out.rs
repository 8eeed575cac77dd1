//! Messages for many queues: on disk once, until each queue has removed them.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldValue, Method, Options, Peer, Publish, Queue, table,
};

const QUEUES: usize = 10;
const MESSAGES: u32 = 200;
const BODY_BYTES: usize = 40_000;

/// The size of all messages, stored once, and a quarter more.
const ONCE_BYTES: u64 = MESSAGES as u64 * BODY_BYTES as u64 * 5 / 4;

fn options() -> Options {
    Options::log()
        .set("POSTHOUSE__MEMORY__BUDGET", "16MiB")
        .set("POSTHOUSE__LOG__FILE_SIZE", "1MiB")
        .set("POSTHOUSE__LOG__FILES", "4")
}

fn name(queue: usize) -> String {
    format!("q{queue}")
}

fn body(number: u32) -> Vec<u8> {
    let mut body = number.to_string().into_bytes();
    body.extend(vec![b'.'; BODY_BYTES - body.len()]);
    body
}

/// Declares the queues, publishes each message to all of them, and waits for the confirms.
fn fan_out(peer: &mut Peer, durable: bool) {
    peer.declare_exchange(1, &Exchange { durable: true, ..Exchange::named("all", "fanout") });
    for queue in (0..QUEUES).map(name) {
        peer.declare(1, &Queue::durable(&queue));
        peer.bind(1, &queue, "all", "");
    }
    peer.open_channel(2);
    peer.select_confirms(2);
    let delivery_mode = durable.then_some(2);
    for number in 0..MESSAGES {
        let properties = posthouse_testkit::Properties { delivery_mode, ..persistent() };
        peer.publish_with(2, &Publish { properties, body: &body(number), ..Publish::to("all", "") });
    }
    peer.confirmed_up_to(2, MESSAGES.into());
}

/// Consumes and acknowledges the messages `from..to` of a queue.
fn take(peer: &mut Peer, queue: usize, from: u32, to: u32) {
    peer.prefetch(1, 20, false);
    let consumer = peer.consume(1, &Consume::from(&name(queue)));
    for number in from..to {
        let message = peer.message(1);
        assert!(message.body == body(number), "expected {number} of queue {queue}, got another one");
        peer.send(1, &Method::BasicAck { delivery_tag: message.tag, multiple: false });
    }
    peer.cancel(1, &consumer);
    peer.close_channel(1);
    peer.open_channel(1);
}

/// Returns the size of the files in a subdirectory of the data directory.
fn bytes_in(broker: &Broker, directory: &str) -> u64 {
    let entries = std::fs::read_dir(broker.data_dir().join(directory)).unwrap();
    entries.filter_map(|entry| entry.unwrap().metadata().ok()).map(|metadata| metadata.len()).sum()
}

#[test]
fn durable_fan_out_is_stored_once_for_all_queues() {
    let mut broker = Broker::start(options());
    let mut peer = broker.peer();
    fan_out(&mut peer, true);
    // Each queue has removed another part of them.
    let taken = |queue: usize| MESSAGES / QUEUES as u32 * queue as u32;
    (0..QUEUES).for_each(|queue| take(&mut peer, queue, 0, taken(queue)));
    peer.close();
    broker.stop();
    let report = broker.check();
    let left: u32 = (0..QUEUES).map(|queue| MESSAGES - taken(queue)).sum();
    assert!(report.contains(&format!("messages: {left}\n")), "{report}");
    assert!(bytes_in(&broker, "segments") < ONCE_BYTES, "{} bytes", bytes_in(&broker, "segments"));
    broker.start_again();
    let mut peer = broker.peer();
    (0..QUEUES - 1).for_each(|queue| take(&mut peer, queue, taken(queue), MESSAGES));
    peer.close();
    // Nine queues have removed them, the last one has not.
    broker.restart();
    let mut peer = broker.peer();
    take(&mut peer, QUEUES - 1, taken(QUEUES - 1), MESSAGES);
    peer.close();
    broker.stop();
    assert!(broker.check().contains("messages: 0\n"));
}

#[test]
fn fan_out_in_the_log_moves_to_segments_once_after_a_crash() {
    // Settings with which the log is not emptied before the crash.
    let mut broker = Broker::start(options().set("POSTHOUSE__LOG__FILES", "60"));
    let mut peer = broker.peer();
    fan_out(&mut peer, true);
    take(&mut peer, 3, 0, 50);
    broker.kill();
    broker.start_again_with(options());
    broker.stop();
    assert!(bytes_in(&broker, "segments") < ONCE_BYTES, "{} bytes", bytes_in(&broker, "segments"));
    broker.check();
    broker.start_again();
    let mut peer = broker.peer();
    let (left, _) = peer.counts(1, &name(3));
    // The kill loses acknowledgements that were not on disk yet.
    (0..QUEUES).filter(|&queue| queue != 3).for_each(|queue| take(&mut peer, queue, 0, MESSAGES));
    take(&mut peer, 3, MESSAGES - left, MESSAGES);
    peer.close();
    broker.stop();
    assert!(broker.check().contains("messages: 0\n"));
}

#[test]
fn events_of_4_kib_that_come_one_by_one_are_stored_once_also_across_a_crash() {
    let body = |number: u32| format!("{number:4096}").into_bytes();
    for arguments in [table([]), table([("x-max-priority", FieldValue::I32(3))])] {
        let mut broker = Broker::start(options());
        let mut peer = broker.peer();
        peer.declare_exchange(1, &Exchange { durable: true, ..Exchange::named("all", "fanout") });
        for queue in (0..QUEUES).map(name) {
            peer.declare(1, &Queue { arguments: arguments.clone(), ..Queue::durable(&queue) });
            peer.bind(1, &queue, "all", "");
        }
        peer.select_confirms(1);
        for number in 0..600 {
            let body = &body(number);
            peer.publish_with(1, &Publish { properties: persistent(), body, ..Publish::to("all", "") });
            assert!(matches!(peer.method(1).get(), Method::BasicAck { .. }));
        }
        broker.kill();
        broker.start_again();
        broker.stop();
        let stored = bytes_in(&broker, "segments");
        assert!(stored < 2 * 600 * 4096, "{stored} bytes");
        broker.start_again();
        let mut peer = broker.peer();
        for queue in [0, QUEUES - 1] {
            let consumer = peer.consume(1, &Consume::from(&name(queue)));
            (0..600).for_each(|number| assert!(peer.message(1).body == body(number), "expected {number}"));
            peer.cancel(1, &consumer);
        }
    }
}

#[test]
fn transient_fan_out_is_paged_out_once() {
    let broker = Broker::start(options());
    let mut peer = broker.peer();
    fan_out(&mut peer, false);
    let paged_out = bytes_in(&broker, "spill");
    assert!(paged_out < ONCE_BYTES, "{paged_out} bytes");
    (0..QUEUES).rev().for_each(|queue| take(&mut peer, queue, 0, MESSAGES));
    (0..QUEUES).for_each(|queue| assert_eq!(peer.counts(1, &name(queue)), (0, 0)));
}
