//! Heartbeats in both directions. The shortest interval is a second, so these tests take seconds.

use std::time::{Duration, Instant};

use posthouse_amqp::frame::FrameKind;
use posthouse_testkit::peer::Arrival;
use posthouse_testkit::{
    Broker, Consume, Handshake, Method, Options, Peer, Publish, Queue, TIMEOUT, TimeLimit, expect_method,
    repeat_if_slow,
};

use crate::behaviour::{broker, unique};

/// The silence that the broker tolerates for certain, for each second of the heartbeat interval.
const SILENCE_MS: i32 = 1_500;

/// Connects with a heartbeat interval of one second, or a longer one for a longer limit, and returns the interval.
fn beating(broker: &Broker, limit: &mut TimeLimit) -> (Peer, Duration) {
    let heartbeat = (limit.ms / SILENCE_MS) as u16;
    limit.start();
    let peer = broker.peer_with(&Handshake { heartbeat, ..Handshake::default() });
    (peer, Duration::from_secs(heartbeat.into()))
}

#[test]
fn broker_sends_heartbeats_and_closes_silent_connections() {
    repeat_if_slow(SILENCE_MS, |limit| {
        let broker = broker();
        let silent_since = Instant::now();
        let (mut peer, interval) = beating(&broker, limit);
        let mut beats = 0;
        loop {
            match peer.arrival(TIMEOUT) {
                Arrival::Frame(frame) => {
                    let expected = (FrameKind::Heartbeat, 0, &[][..]);
                    assert_eq!((frame.kind, frame.channel, &frame.payload[..]), expected);
                    beats += 1;
                    limit.start();
                }
                Arrival::Eof => break,
                Arrival::Nothing => panic!("expected heartbeats and then the end"),
            }
        }
        let silence = silent_since.elapsed();
        assert!(beats >= 2, "expected heartbeats meanwhile, got {beats}");
        // RabbitMQ waits between two and three intervals.
        assert!(silence >= interval * 19 / 10, "expected two intervals of patience, got {silence:?}");
    });
}

#[test]
fn connection_with_heartbeats_stays_open() {
    repeat_if_slow(SILENCE_MS, |limit| {
        let (mut peer, interval) = beating(&broker(), limit);
        // The client only answers heartbeats, for longer than the broker's timeout.
        let until = Instant::now() + interval * 7 / 2;
        while Instant::now() < until {
            match peer.arrival(TIMEOUT) {
                Arrival::Frame(frame) => assert_eq!(frame.kind, FrameKind::Heartbeat),
                other => panic!("expected a heartbeat, got {other:?}"),
            }
            limit.start();
            peer.send_frame(FrameKind::Heartbeat, 0, b"");
        }
        peer.expect_quiet(1);
        peer.close();
    });
}

/// Whether TCP keepalive is on for the broker's socket, by `/proc/net/tcp`.
fn is_kept_alive(broker: &Broker, peer: &Peer) -> bool {
    const KEEPALIVE_TIMER: &str = "02:";
    let port = |address: std::net::SocketAddr| format!(":{:04X}", address.port());
    let (from, to) = broker.addresses_of(peer);
    let ours = (port(to), port(from));
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    let mut of_ours = rows.filter(|row| row[1].ends_with(&ours.0) && row[2].ends_with(&ours.1));
    of_ours.next().unwrap()[5].starts_with(KEEPALIVE_TIMER)
}

#[test]
fn connections_without_heartbeats_use_tcp_keepalive() {
    let broker = broker();
    let silent = broker.peer_with(&Handshake { heartbeat: 0, ..Handshake::default() });
    let beating = broker.peer_with(&Handshake { heartbeat: 600, ..Handshake::default() });
    let deadline = Instant::now() + TIMEOUT;
    // The retransmission timer is shown until the last answer is acknowledged.
    while !is_kept_alive(&broker, &silent) {
        assert!(Instant::now() < deadline, "expected keepalive");
        std::thread::yield_now();
    }
    assert!(!is_kept_alive(&broker, &beating));
}

/// The size of a message: more than socket buffers hold, and more than the broker reads ahead.
const MORE_THAN_SOCKETS_HOLD: usize = 12 << 20;

/// Connects a publisher, and a consumer that does not read its deliveries; returns them, their queue and the
/// consumer's heartbeat interval.
fn stalled(stem: &str, limit: &mut TimeLimit) -> (Peer, Peer, String, Duration) {
    let broker = broker();
    let mut publisher = broker.peer();
    let queue = unique(stem);
    publisher.declare(1, &Queue::named(&queue));
    let body = vec![b'x'; MORE_THAN_SOCKETS_HOLD];
    publisher.select_confirms(1);
    publisher.publish_with(1, &Publish { body: &body, ..Publish::to("", &queue) });
    publisher.confirmed(1, 1);
    let (mut consumer, interval) = beating(&broker, limit);
    consumer.consume(1, &Consume::from(&queue));
    publisher.await_counts(1, &queue, (0, 1));
    (publisher, consumer, queue, interval)
}

#[test]
fn consumer_that_neither_reads_nor_sends_is_disconnected() {
    repeat_if_slow(SILENCE_MS, |limit| {
        let (mut publisher, _consumer, queue, _) = stalled("stalled", limit);
        limit.stop();
        // The message is requeued when the consumer's connection is closed.
        publisher.await_counts(1, &queue, (1, 0));
        publisher.delete(1, &queue);
    });
}

#[test]
fn consumer_that_sends_without_reading_stays_connected() {
    repeat_if_slow(SILENCE_MS, |limit| {
        let (mut publisher, mut consumer, queue, interval) = stalled("slow", limit);
        let until = Instant::now() + interval * 7 / 2;
        while Instant::now() < until {
            limit.start();
            consumer.send_frame(FrameKind::Heartbeat, 0, b"");
            std::thread::sleep(Duration::from_millis(200));
        }
        assert_eq!(consumer.message(1).body.len(), MORE_THAN_SOCKETS_HOLD);
        publisher.delete(1, &queue);
    });
}

#[test]
fn throttled_publisher_may_be_silent() {
    repeat_if_slow(SILENCE_MS, |limit| {
        let options = Options::memory()
            .standalone("a node of a cluster has a log, and pages messages out instead")
            .set("POSTHOUSE__MEMORY__WATERMARK", "16MiB");
        let broker = Broker::start(options.set("POSTHOUSE__MEMORY__BUDGET", "16MiB"));
        let (mut peer, interval) = beating(&broker, limit);
        peer.declare(1, &Queue::named("q"));
        let body = vec![b'x'; 12 << 20];
        for _ in 0..2 {
            peer.publish_with(1, &Publish { body: &body, ..Publish::to("", "q") });
        }
        peer.publish(1, "", "q", "third");
        expect_method!(peer, 0, Method::ConnectionBlocked { reason: "low on memory" });
        limit.start();
        // It sends nothing for longer than the timeout of connections that are not throttled.
        let until = Instant::now() + interval * 4;
        while Instant::now() < until {
            match peer.arrival(TIMEOUT) {
                Arrival::Frame(frame) => assert_eq!(frame.kind, FrameKind::Heartbeat),
                other => panic!("expected a heartbeat, got {other:?}"),
            }
            limit.start();
        }
        let mut other = broker.peer();
        other.send(1, &Method::QueuePurge { queue: "q", nowait: false });
        expect_method!(other, 1, Method::QueuePurgeOk { .. });
        expect_method!(peer, 0, Method::ConnectionUnblocked {});
        peer.close();
    });
}

#[test]
fn no_heartbeats_are_sent_when_they_are_off() {
    let mut peer = broker().peer_with(&Handshake { heartbeat: 0, ..Handshake::default() });
    match peer.arrival(Duration::from_millis(1500)) {
        Arrival::Nothing => {}
        other => panic!("expected nothing, got {other:?}"),
    }
    peer.close();
}
