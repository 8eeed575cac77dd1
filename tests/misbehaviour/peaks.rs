//! The most memory that a broker takes while large commits and compressed batches arrive together.

use std::io::Write;
use std::net::SocketAddr;
use std::thread::scope;

use flate2::write::GzEncoder;
use posthouse_testkit::amqp10::message;
use posthouse_testkit::stomp::StompPeer;
use posthouse_testkit::stream::{Code, StreamPeer, key};
use posthouse_testkit::{Broker, Options, Queue};

use super::memory::await_held;
use crate::durability::transactions::{commit, publish, transactional};

/// Sixteen messages are one MiB.
const BODY_BYTES: usize = 64 << 10;

/// Has freed memory returned at once, or the peak would depend on the speed of the machine.
pub(crate) fn without_free_cache(options: Options) -> Options {
    options.set("MIMALLOC_PURGE_DELAY", "0")
}

/// Also sets the watermark.
pub(crate) fn limited(options: Options, watermark: &str) -> Options {
    let options = without_free_cache(options).set("POSTHOUSE__MEMORY__BUDGET", "16MiB");
    options.set("POSTHOUSE__MEMORY__WATERMARK", watermark)
}

fn start() -> Broker {
    let options = Options::log().http().stomp().streams().standalone("it is about the memory of one process");
    Broker::start(limited(options, "128MiB"))
}

/// Checks the peak of anonymous memory, and that no copy stays counted.
#[track_caller]
pub(crate) fn assert_peak(broker: &mut Broker, max_mib: u64) {
    let mib = broker.process().peak_anonymous_bytes() >> 20;
    assert!(mib <= max_mib, "expected a peak of at most {max_mib} MiB, got {mib}");
    ["commits", "staged", "unpacked"].iter().for_each(|purpose| await_held(broker, purpose, 0));
}

/// Commits so many MiB at each address at once, to the queues in turn.
pub(crate) fn commit_together(addresses: &[SocketAddr], queues: &[&str], mib: usize) {
    let (body, peers) =
        (&"x".repeat(BODY_BYTES), Vec::from_iter(addresses.iter().copied().map(transactional)));
    scope(|scope| {
        for mut peer in peers {
            scope.spawn(move || {
                queues.iter().cycle().take(16 * mib).for_each(|queue| publish(&mut peer, queue, body));
                commit(&mut peer);
            });
        }
    });
}

#[test]
fn large_commits_do_not_multiply_and_survive_a_kill() {
    let mut broker = start();
    broker.peer().declare(1, &Queue::durable("q"));
    let (mut stomp, body) = (StompPeer::guest(broker.stomp_address()), "x".repeat(BODY_BYTES));
    scope(|scope| {
        scope.spawn(|| {
            stomp.call("BEGIN transaction:t", "");
            (0..16 * 40).for_each(|_| {
                stomp.call("SEND destination:/amq/queue/q persistent:true transaction:t", &body)
            });
            stomp.call("COMMIT transaction:t", "");
        });
        commit_together(&[broker.address(); 3], &["q"], 40);
    });
    assert_peak(&mut broker, 128);
    broker.kill();
    broker.start_again();
    assert_eq!(broker.peer().counts(1, "q").0, 4 * 16 * 40);
}

#[test]
fn compressed_frames_do_not_multiply() {
    const MESSAGES: u16 = 16 * 30;
    let (mut broker, message) = (start(), message(&"x".repeat(BODY_BYTES)));
    let entry = [&(message.len() as u32).to_be_bytes()[..], &message].concat();
    let mut member = GzEncoder::new(Vec::new(), flate2::Compression::default());
    member.write_all(&entry).unwrap();
    let packed = member.finish().unwrap().repeat(MESSAGES.into());
    let unpacked_bytes = entry.len() as u32 * u32::from(MESSAGES);
    let mut peers = [(); 5].map(|()| StreamPeer::log_in(broker.stream_address(), "guest", "guest"));
    assert_eq!(peers[0].create("s"), Code::Ok as u16);
    for peer in &mut peers {
        assert_eq!(peer.declare_publisher("s"), Code::Ok as u16);
        peer.send(key::PUBLISH, |fields| {
            fields.u8(0).u32(1).u64(0).u8(0x90).u16(MESSAGES).u32(unpacked_bytes).bytes(&packed);
        });
    }
    peers.iter_mut().for_each(|peer| _ = peer.expect(key::PUBLISH_CONFIRM));
    assert_peak(&mut broker, 128);
}
