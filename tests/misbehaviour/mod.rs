//! Clients that break the protocol or flood the broker: each is refused or disconnected, and others are not affected.

mod floods;
mod frames;
mod garbage;
mod hoarding;
pub(crate) mod leftovers;
mod log_lines;
pub(crate) mod memory;
mod mqtt_floods;
pub(crate) mod peaks;
mod silence;
pub(crate) mod stream_cache;

use posthouse_testkit::{Broker, Queue};

/// Checks that the broker serves other clients and has not panicked.
#[track_caller]
fn assert_well(broker: &mut Broker) {
    let mut peer = broker.peer();
    peer.declare(1, &Queue::exclusive("well"));
    peer.publish(1, "", "well", "still here");
    assert_eq!(peer.drain(1, "well"), ["still here"]);
    drop(peer);
    let log = broker.process().stderr();
    assert!(!log.contains("panicked"), "{log}");
}

/// A small random generator with the same sequence in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.below(256) as u8).collect()
    }
}
