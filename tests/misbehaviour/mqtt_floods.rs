//! MQTT clients that send without reading: the broker stops reading from them, and its memory stays limited.
//!
//! The broker stops at 1 MiB of unwritten output, and an answer has two or four bytes. To need few of them, the client
//! uses a Unix socket, whose buffers are small, and leaves a delivery unread that nearly reaches the limit.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use posthouse_mqtt::packet::{
    Kind, Packet, PublishHead, Qos, SubscribeOptions, Version, write_ack, write_connect, write_ping,
    write_pong, write_publish, write_subscribe,
};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options, TIMEOUT};

use super::assert_well;
use crate::mqtt::client;

const MIB: usize = 1 << 20;

/// The payload of the unread delivery. It is below the limit, so that only the answers can reach that.
const BALLAST_BYTES: usize = MIB - 1_000;

/// More packets than the broker's output and the sockets' buffers have capacity for.
const PACKETS_MAX: usize = 2_000_000;

/// The time without progress after which a writer counts as throttled.
const HELD_BACK: Duration = Duration::from_millis(350);

#[test]
fn client_that_pings_without_reading_is_not_read_from() {
    let (mut ping, mut pong) = (Vec::new(), Vec::new());
    write_ping(&mut ping);
    write_pong(&mut pong);
    assert_flood_is_throttled(&ping, &pong);
}

#[test]
fn client_that_publishes_without_reading_is_not_read_from() {
    let (mut publish, mut ack) = (Vec::new(), Vec::new());
    let head = PublishHead { topic: "nowhere", qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    // So large that a broker which stored the flood would exceed the limit of growth.
    let payload = [b'x'; 500];
    write_publish(&mut publish, &head, Version::V311, b"", payload.len());
    publish.extend_from_slice(&payload);
    write_ack(&mut ack, Kind::PubAck, 1, Version::V311, Reason::SUCCESS);
    assert_flood_is_throttled(&publish, &ack);
}

/// Repeats `packet` until the broker stops reading. Checks its memory, that it serves other clients, and that each
/// packet gets its `answer` once the client reads.
fn assert_flood_is_throttled(packet: &[u8], answer: &[u8]) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mqtt");
    let mut broker = Broker::start(Options::memory().listen("--mqtt", format!("unix:{}", path.display())));
    let mut other = client(&broker, Version::V5);
    other.subscribe("other", Qos::AtMostOnce);
    let mut socket = connect_with_ballast(&path, &mut other);
    let before = broker.process().resident_bytes();

    let packets = write_until_held_back(&mut socket, packet, &mut other);
    let grown = broker.process().resident_bytes().saturating_sub(before) as usize;
    assert!(grown < 20 * MIB, "{} MiB more are resident after {packets} packets", grown / MIB);
    other.publish("other", b"served", Qos::AtMostOnce, 0);
    assert_eq!(other.message().payload, b"served");
    assert_well(&mut broker);

    let mut unread = vec![0; BALLAST_BYTES + packets * answer.len()];
    socket.read_exact(&mut unread).expect("an answer to each packet");
    assert!(unread[BALLAST_BYTES..] == answer.repeat(packets), "expected {packets} times {answer:?}");
}

/// Connects a subscriber, and reads a large delivery up to the start of its payload.
fn connect_with_ballast(path: &Path, publisher: &mut MqttPeer) -> UnixStream {
    let mut socket = UnixStream::connect(path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut out = Vec::new();
    write_connect(&mut out, &connect("flooder", Version::V311, true));
    write_subscribe(&mut out, 1, Version::V311, None, [("ballast", SubscribeOptions::default())]);
    socket.write_all(&out).unwrap();
    let conn_ack_and_sub_ack = [0x20, 2, 0, 0, 0x90, 3, 0, 1, 0];
    expect_bytes(&mut socket, &conn_ack_and_sub_ack);
    let head = PublishHead { topic: "ballast", qos: Qos::AtMostOnce, id: 0, retain: false, dup: false };
    publisher.publish_with(head, &vec![b'x'; BALLAST_BYTES], |_| {});
    out.clear();
    write_publish(&mut out, &head, Version::V311, b"", BALLAST_BYTES);
    expect_bytes(&mut socket, &out);
    socket
}

#[track_caller]
fn expect_bytes(socket: &mut UnixStream, expected: &[u8]) {
    let mut got = vec![0; expected.len()];
    socket.read_exact(&mut got).unwrap();
    assert_eq!(got, expected);
}

/// Writes `packet` repeatedly until the broker stops reading, and returns how many were written completely.
fn write_until_held_back(socket: &mut UnixStream, packet: &[u8], other: &mut MqttPeer) -> usize {
    socket.set_write_timeout(Some(HELD_BACK)).unwrap();
    let batch = packet.repeat((16 << 10) / packet.len());
    let (mut total, mut blocked_at) = (0, None);
    while total / packet.len() < PACKETS_MAX {
        match socket.write(&batch[total % batch.len()..]) {
            Ok(written) => total += written,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if blocked_at.replace(total) == Some(total) {
                    return total / packet.len();
                }
                // A stalled broker does not read either, but it does not answer another client between two timeouts.
                other.send(write_ping);
                other.packet(|packet| assert_eq!(packet, Packet::PingResp));
            }
            Err(error) => panic!("after {total} bytes: {error}"),
        }
    }
    panic!("the broker took {PACKETS_MAX} packets and would take more");
}
