//! A full disk: nothing is lost, dead segments free space, and a directory can still be opened.

use posthouse_model::ids::{Lsn, QueueId, Seq};

use super::*;
use crate::checkpoint::{BlockRef, QueueState};
use crate::segment::Location;

#[test]
fn store_recovers_from_a_full_disk() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    owner.enqueue(&[1], 20, 300, 0);
    owner.store.wal().sync().unwrap();
    disk.set_capacity(0);
    let error = owner.store.checkpoint(&owner, false).unwrap_err();
    assert!(error.is_disk_full(), "{error}");
    disk.set_capacity(u64::MAX);
    let report = owner.store.checkpoint(&owner, false).unwrap();
    assert!(report.moved_bytes > 0);
    restart(&disk, owner);
}

/// The log waits for space that never comes: an orderly stop still ends, and nothing durable is lost.
#[test]
fn closing_on_a_full_disk_ends_and_keeps_what_was_durable() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    owner.enqueue(&[1], 20, 300, 0);
    owner.store.wal().sync().unwrap();
    disk.set_capacity(0);
    while owner.store.wal().shortage().is_none() {
        owner.enqueue(&[1], 5, 300, 0);
        std::thread::yield_now();
    }
    // More than what is left of the files that were made ahead.
    (0..20).for_each(|_| owner.enqueue(&[1], 20, 300, 0));
    let (told, result) = std::sync::mpsc::channel();
    let closing = std::thread::spawn(move || {
        told.send(owner.store.close(&owner)).unwrap();
        owner
    });
    let error = result.recv_timeout(Duration::from_secs(30)).expect("it ends").unwrap_err().to_string();
    assert_eq!(error, "storage has stopped: the disk is full while closing");
    let owner = closing.join().unwrap();
    assert!(owner.store.wal().durable() < owner.store.wal().appended());
    let (reopened, recovered) = start(&disk.crash(), Some(&owner));
    assert!(!recovered.clean);
    owner.check(owner.store.wal().durable(), &reopened);
}

/// A queue whose messages are in segments and dead, and one whose messages are in the log and live.
fn dead_and_live(owner: &Owner) {
    for _ in 0..4 {
        (0..2).for_each(|_| owner.enqueue(&[1], 10, 300, 0));
        owner.store.wal().sync().unwrap();
        owner.store.checkpoint(owner, false).unwrap();
    }
    (0..3).for_each(|_| owner.enqueue(&[2], 10, 300, 0));
    owner.settle(1, 0, 80);
    owner.store.wal().sync().unwrap();
}

fn used(disk: &SimDisk) -> u64 {
    disk.contents().values().map(|bytes| bytes.len() as u64).sum()
}

/// New messages cannot be moved for lack of space; deleting dead segments frees some.
#[test]
fn dead_segments_are_deleted_while_the_disk_is_full() {
    for clean in [false, true] {
        let mut disk = new_disk(1);
        let (owner, _) = start(&disk, None);
        dead_and_live(&owner);
        disk.set_capacity(0);
        let dead = owner.store.segments().retired().len() as u64;
        assert!(dead > 1, "{dead} dead files");
        // The freed space is still too little.
        let error = owner.store.checkpoint(&owner, false).unwrap_err();
        assert!(error.is_disk_full(), "{error}");
        assert_eq!(owner.store.segments().retired().len(), 0);
        disk.set_capacity(u64::MAX);
        owner.settle(2, 3, 5);
        if clean {
            restart(&disk, owner);
        } else {
            owner.store.wal().sync().unwrap();
            crash(&mut disk, owner);
        }
    }
}

#[test]
fn space_of_dead_segments_is_reused_at_once() {
    let mut disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    dead_and_live(&owner);
    disk.set_capacity(used(&disk));
    let report = owner.store.checkpoint(&owner, false).unwrap();
    assert!(report.moved_bytes > 0 && report.deleted_files > 1, "{report:?}");
    crash(&mut disk, owner);
}

/// Returns the files of the log that are whole and in which nothing was written yet.
fn prepared(disk: &SimDisk) -> Vec<PathBuf> {
    let is_prepared = |path: &PathBuf| {
        let file = disk.open(path, crate::disk::Access::Read).unwrap();
        let starts_with_zeroes = |at| {
            let mut first = [0; 4];
            file.read_at(&mut first, at).unwrap() < 4 || first == [0; 4]
        };
        // The header is written when its copy is synced.
        path.starts_with("/data/wal") && !starts_with_zeroes(0) && starts_with_zeroes(4096)
    };
    disk.contents().into_keys().filter(is_prepared).collect()
}

/// Simulates a crash at a moment when the log's keeper thread has a file ready.
fn crash_with_a_prepared_file(disk: &SimDisk) -> SimDisk {
    loop {
        let crashed = disk.crash();
        if !prepared(&crashed).is_empty() {
            return crashed;
        }
        std::thread::yield_now();
    }
}

#[test]
fn a_full_disk_is_opened_and_what_cannot_be_paged_out_stays_in_memory() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    for i in 0..200 {
        owner.enqueue(&[i % 3], 5, 200, 0);
    }
    owner.store.wal().sync().unwrap();
    let crashed = crash_with_a_prepared_file(&disk);
    // Space for a small part of what replay would write, and not for a whole log file.
    crashed.set_capacity(used(&crashed) + 10_000);
    let (reopened, recovered) = start(&crashed, Some(&owner));
    owner.check(owner.store.wal().durable(), &reopened);
    assert_eq!(recovered.queues.iter().map(|queue| queue.state.live()).sum::<u64>(), 1000);
    // The log continues in the prepared file; then no file is left.
    let full = disk.crash();
    prepared(&full).iter().for_each(|path| full.remove(path).unwrap());
    full.set_capacity(0);
    let error = open(&full).err().unwrap().to_string();
    assert!(error.starts_with("no space for a log file in /data/wal: free at least 16384 bytes"), "{error}");
    full.set_capacity(u64::MAX);
    let (reopened, _) = start(&full, Some(&owner));
    owner.check(owner.store.wal().durable(), &reopened);
}

/// The log waits for space that only a checkpoint frees.
#[test]
fn a_log_that_is_stuck_does_not_hold_up_the_checkpoint() {
    let mut disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    dead_and_live(&owner);
    disk.set_capacity(0);
    // More than what is left of the files that were made ahead.
    (0..20).for_each(|_| owner.enqueue(&[2], 20, 300, 0));
    assert!(owner.store.checkpoint(&owner, false).unwrap_err().is_disk_full());
    assert_eq!(owner.store.segments().retired().len(), 0, "dead space was reclaimed");
    assert!(owner.store.wal().durable() < owner.store.wal().appended());
    disk.set_capacity(u64::MAX);
    owner.store.wal().sync().unwrap();
    crash(&mut disk, owner);
}

/// An owner whose queues are replicas.
struct Replicated<'a>(&'a Owner);

impl QueueOwner for Replicated<'_> {
    fn collect(&self, below: Lsn, sink: ChunkSink<'_>) -> Result<(), StorageError> {
        self.0.collect(below, sink)
    }

    fn relocated(&self, queue: QueueId, first_seq: Seq, location: Location) {
        self.0.relocated(queue, first_seq, location);
    }

    fn states(&self, sink: &mut dyn FnMut(QueueState)) {
        self.0.states(sink);
    }

    fn needs_durable_log(&self) -> bool {
        true
    }

    fn transient_blocks(&self, _: &mut dyn FnMut(QueueId, BlockRef)) {}
}

#[test]
fn checkpoint_of_replicas_waits_for_a_log_that_is_stuck() {
    let mut disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    dead_and_live(&owner);
    disk.set_capacity(0);
    (0..20).for_each(|_| owner.enqueue(&[2], 20, 300, 0));
    assert!(owner.store.replace(&Replicated(&owner), || {}).unwrap_err().is_transient());
    assert!(owner.store.checkpoint(&Replicated(&owner), false).unwrap_err().is_transient());
    assert!(!owner.store.segments().retired().is_empty(), "no checkpoint counted");
    disk.set_capacity(u64::MAX);
    owner.store.wal().sync().unwrap();
    owner.store.checkpoint(&Replicated(&owner), false).unwrap();
    crash(&mut disk, owner);
}
