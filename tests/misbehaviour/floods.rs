//! Floods of connections, channels and messages: the broker's memory stays limited.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use posthouse_amqp::method::write_method;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, Method, Options, Peer, Properties, Publish, Queue, TIMEOUT, expect_method,
};

use super::assert_well;

const MIB: u64 = 1 << 20;

/// The time without progress after which a writer counts as throttled.
const HELD_BACK: Duration = Duration::from_millis(700);

/// Checks that the broker's memory has grown by less than `mib` MiB since it was `before` bytes.
#[track_caller]
fn assert_growth(broker: &mut Broker, before: u64, mib: u64) {
    let grown = broker.process().resident_bytes().saturating_sub(before);
    assert!(grown < mib * MIB, "{} MiB more are resident, expected less than {mib}", grown / MIB);
}

/// Writes `bytes` repeatedly until the broker stops reading or `limit` is reached, and returns how many bytes it took.
fn write_until_held_back(peer: &Peer, bytes: &[u8], limit: u64) -> u64 {
    let mut stream = peer.stream();
    stream.set_write_timeout(Some(HELD_BACK)).expect("a socket option");
    stream.set_read_timeout(Some(Duration::from_millis(1))).expect("a socket option");
    let deadline = std::time::Instant::now() + TIMEOUT;
    let (mut at, mut total) = (0, 0);
    while total < limit {
        match stream.write(&bytes[at..]) {
            Ok(written) => {
                at = (at + written) % bytes.len();
                total += written as u64;
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                // A stalled broker does not read either, but it has not sent an answer or `connection.blocked`.
                if stream.peek(&mut [0]).is_ok() {
                    return total;
                }
                assert!(std::time::Instant::now() < deadline, "held back without notice after {total} bytes");
            }
            Err(error) => panic!("after {total} bytes: {error}"),
        }
    }
    panic!("the broker took {total} bytes and would take more");
}

#[test]
fn five_hundred_connections_with_fifty_channels_each() {
    let mut broker = Broker::start(Options::memory());
    assert_well(&mut broker);
    let before = broker.process().resident_bytes();
    let peers: Vec<Peer> = (0..500)
        .map(|_| {
            let mut peer = broker.peer();
            let mut out = Vec::new();
            for channel in 2..=50 {
                write_method(&mut out, channel, &Method::ChannelOpen {});
            }
            peer.send_bytes(&out);
            for channel in 2..=50 {
                expect_method!(peer, channel, Method::ChannelOpenOk {});
            }
            peer
        })
        .collect();
    assert_growth(&mut broker, before, 60);
    assert_well(&mut broker);
    drop(peers);
    assert_well(&mut broker);
}

#[test]
fn connection_beyond_the_limit_is_refused() {
    let mut broker = Broker::start(Options::memory().set("POSTHOUSE__AMQP__MAX_CONNECTIONS", "10"));
    let mut peers: Vec<Peer> = (0..10).map(|_| broker.peer()).collect();
    let mut refused = broker.socket();
    let handshake = posthouse_testkit::Handshake::default();
    refused.log_in(&handshake);
    refused.tune(&handshake);
    refused.send(0, &Method::ConnectionOpen { vhost: "/" });
    let expected = "NOT_ALLOWED - connection refused: node connection limit (10) is reached";
    refused.expect_connection_close(530, expected, (10, 40));
    peers.pop().expect("a peer").close();
    assert_well(&mut broker);
}

#[test]
fn consumer_that_never_reads_does_not_fill_memory() {
    let mut broker = Broker::start(Options::memory());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("q"));
    let mut reader_of_nothing = broker.peer();
    reader_of_nothing.consume(1, &Consume::no_ack("q"));
    let body = vec![b'x'; MIB as usize];
    let before = broker.process().resident_bytes();
    peer.select_confirms(1);
    for _ in 0..40 {
        peer.publish_with(1, &Publish { body: &body, ..Publish::to("", "q") });
    }
    peer.confirmed(1, 40);
    // Its deliveries fill socket buffers; the other messages stay ready for other consumers.
    assert_growth(&mut broker, before, 60);
    let mut other = broker.peer();
    other.prefetch(1, 2, false);
    other.consume(1, &Consume::from("q"));
    for _ in 0..20 {
        let message = other.message(1);
        assert_eq!(message.body.len(), body.len());
        other.ack(1, message.tag);
    }
    drop(reader_of_nothing);
    assert_well(&mut broker);
}

#[test]
fn client_that_never_reads_its_answers_is_not_read_from() {
    let mut broker = Broker::start(Options::memory());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("q"));
    let before = broker.process().resident_bytes();
    let mut out = Vec::new();
    for _ in 0..5_000 {
        write_method(&mut out, 1, &Queue::passive("q").method());
    }
    write_until_held_back(&peer, &out, 400 * MIB);
    assert_growth(&mut broker, before, 20);
    assert_well(&mut broker);
}

#[test]
fn unroutable_messages_are_not_returned_faster_than_they_are_read() {
    let mut broker = Broker::start(Options::memory());
    let peer = broker.peer();
    let before = broker.process().resident_bytes();
    let mut out = Vec::new();
    let body = [b'x'; 30_000];
    Publish { mandatory: true, body: &body, ..Publish::to("", "nowhere") }.write(1, peer.frame_max, &mut out);
    write_until_held_back(&peer, &out, 400 * MIB);
    assert_growth(&mut broker, before, 20);
    assert_well(&mut broker);
}

#[test]
fn endless_publishing_is_blocked_at_the_memory_watermark() {
    let options = Options::memory()
        .standalone("a node of a cluster has a log, and pages messages out instead")
        .set("POSTHOUSE__MEMORY__BUDGET", "16MiB")
        .set("POSTHOUSE__MEMORY__WATERMARK", "48MiB");
    let mut broker = Broker::start(options);
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("q"));
    let before = broker.process().resident_bytes();
    let body = vec![b'x'; 20_000];
    let mut out = Vec::new();
    Publish { properties: persistent(), body: &body, ..Publish::to("", "q") }.write(
        1,
        peer.frame_max,
        &mut out,
    );
    let taken = write_until_held_back(&peer, &out, 400 * MIB);
    assert!(taken > 40 * MIB, "held back after {taken} bytes");
    expect_method!(peer, 0, Method::ConnectionBlocked { reason: "low on memory" });
    assert_growth(&mut broker, before, 90);
    // Another connection is blocked when it publishes; consumers never are.
    let mut second = broker.peer();
    second.publish(1, "", "q", "last");
    expect_method!(second, 0, Method::ConnectionBlocked { reason: "low on memory" });
    let mut consumer = broker.peer();
    consumer.consume(1, &Consume::no_ack("q"));
    while consumer.message(1).text() != "last" {}
    expect_method!(peer, 0, Method::ConnectionUnblocked {});
    expect_method!(second, 0, Method::ConnectionUnblocked {});
    second.publish(1, "", "q", "unblocked");
    while consumer.message(1).text() != "unblocked" {}
    drop(peer);
    assert_well(&mut broker);
}

#[test]
fn endless_publishing_fills_the_disk_and_not_the_memory() {
    let mut broker = Broker::start(Options::log().set("POSTHOUSE__MEMORY__BUDGET", "16MiB"));
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    let before = broker.process().resident_bytes();
    peer.select_confirms(1);
    let mut body = vec![b'x'; 100_000];
    for number in 0..1_000_u32 {
        body[..4].copy_from_slice(&number.to_be_bytes());
        // Transient and persistent messages are paged out in different ways.
        let delivery_mode = Some(if number.is_multiple_of(2) { 1 } else { 2 });
        let properties = Properties { delivery_mode, ..Properties::default() };
        peer.publish_with(1, &Publish { properties, body: &body, ..Publish::to("", "q") });
    }
    peer.confirmed_up_to(1, 1_000);
    assert_growth(&mut broker, before, 90);
    peer.consume(1, &Consume::no_ack("q"));
    for number in 0..1_000_u32 {
        body[..4].copy_from_slice(&number.to_be_bytes());
        assert!(peer.message(1).body == body, "message {number} is another one");
    }
    peer.close();
    assert_well(&mut broker);
    broker.stop();
    broker.check();
}

#[test]
fn blocked_publisher_that_disconnects_clears_the_alarm() {
    let options = Options::memory()
        .standalone("a node of a cluster has a log, and pages messages out instead")
        .set("POSTHOUSE__MEMORY__BUDGET", "16MiB")
        .set("POSTHOUSE__MEMORY__WATERMARK", "16MiB");
    let mut broker = Broker::start(options);
    let mut peer = broker.peer();
    peer.declare(1, &Queue::exclusive("q"));
    let body = vec![b'x'; 20_000];
    let mut out = Vec::new();
    Publish { body: &body, ..Publish::to("", "q") }.write(1, peer.frame_max, &mut out);
    write_until_held_back(&peer, &out, 400 * MIB);
    drop(peer);
    // Its exclusive queue is deleted with the connection, which clears the alarm.
    let mut other = broker.peer();
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        other.send(1, &Queue::exclusive("q").method());
        let answer = other.method(1);
        match answer.get() {
            Method::QueueDeclareOk { .. } => break,
            Method::ChannelClose { reply_code: 405, .. } => {
                other.send(1, &Method::ChannelCloseOk {});
                other.open_channel(1);
            }
            unexpected => panic!("expected an answer to a declare, got {unexpected:?}"),
        }
        assert!(std::time::Instant::now() < deadline, "the blocked connection is still there");
    }
    loop {
        // Blocked and unblocked may come once more before the alarm is cleared.
        other.publish(1, "", "q", "x");
        if other.counts(1, "q").0 > 0 {
            break;
        }
    }
    drop(other);
    assert_well(&mut broker);
}
