//! Files that retention is about to empty wait for it, within a limit. Moving messages is paced.

use std::collections::HashMap;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_queue::stream::retention::Expiring;

use super::*;
use crate::checkpoint::{BlockRef, QueueState};
use crate::engine::rewrite::Mover;
use crate::reserve::Purpose;
use crate::segment::{Location, Pace, Thrift};

const MESSAGES: u64 = 60;

/// An owner whose queue 1 is a stream at its limit.
struct Retaining<'a>(&'a Owner, Expiring);

impl QueueOwner for Retaining<'_> {
    fn collect(&self, below: Lsn, sink: ChunkSink<'_>) -> Result<(), StorageError> {
        self.0.collect(below, sink)
    }

    fn relocated(&self, queue: QueueId, first_seq: Seq, location: Location) {
        self.0.relocated(queue, first_seq, location);
    }

    fn states(&self, sink: &mut dyn FnMut(QueueState)) {
        self.0.states(sink);
    }

    fn expiring(&self) -> HashMap<QueueId, Expiring> {
        [(QueueId(1), self.1)].into()
    }

    fn transient_blocks(&self, _: &mut dyn FnMut(QueueId, BlockRef)) {}
}

/// Fills files of which a third is of queue 1 and the rest is dead. Returns the bytes that are then rewritten, and the
/// dead ones that stay.
fn reclaim(below: Seq, waiting_bytes: u64, thrift: Thrift) -> (u64, u64) {
    let (owner, _) = start(&new_disk(1), None);
    for _ in 0..MESSAGES {
        for (queue, bytes) in [(1, 500), (2, 1200)] {
            owner.enqueue(&[queue], 1, bytes, 0);
            owner.page_out(queue).unwrap();
        }
    }
    owner.purge(2);
    let retaining = Retaining(&owner, Expiring { below, waiting_bytes });
    let rewritten = (0..4).map(|_| owner.store.reclaim(&retaining, thrift).unwrap().rewritten_bytes).sum();
    let usage = owner.store.segments().usage(Class::Durable);
    (rewritten, usage.bytes - usage.live_bytes)
}

#[test]
fn expiring_blocks_are_copied_only_for_a_disk_alarm() {
    assert_eq!(reclaim(MESSAGES, u64::MAX, Thrift::Busy).0, 0);
    assert_eq!(reclaim(MESSAGES, u64::MAX, Thrift::Idle).0, 0);
    assert!(reclaim(MESSAGES, u64::MAX, Thrift::Low).0 > 500 * MESSAGES * 9 / 10);
}

#[test]
fn later_blocks_of_the_stream_are_copied() {
    let (rewritten, _) = reclaim(MESSAGES / 2, u64::MAX, Thrift::Idle);
    assert!((500 * MESSAGES / 3..500 * MESSAGES * 2 / 3).contains(&rewritten), "{rewritten}");
}

#[test]
fn dead_bytes_wait_only_up_to_the_limit() {
    let (_, unlimited) = reclaim(MESSAGES, u64::MAX, Thrift::Idle);
    let (_, dead) = reclaim(MESSAGES, unlimited / 3, Thrift::Idle);
    // Files that are hardly dead stay as well.
    assert!((unlimited / 4..unlimited * 2 / 5).contains(&dead), "{dead} of {unlimited}");
}

#[test]
fn moving_is_paced_until_the_log_grows_faster() {
    let (owner, _) = start(&new_disk(1), None);
    let mut mover = Mover::new(&owner.store, &owner, Class::Durable, Purpose::Moving);
    owner.enqueue(&[1], 1, 3 << 20, 0);
    assert_eq!(mover.pace(), Pace::InSteps);
    owner.enqueue(&[1], 1, 2 << 20, 0);
    assert_eq!(mover.pace(), Pace::AtOnce);
    owner.collect(Lsn::MAX, &mut |chunk| mover.add(chunk)).unwrap();
    assert_eq!(mover.pace(), Pace::InSteps, "it has caught up");
}
