//! Blocks that go to the disk in steps, and the files of rewritten ones.

use super::*;
use crate::disk::PACE_BYTES;

/// Returns blocks of which four make a step.
fn blocks(count: usize) -> Vec<BlockIn> {
    vec![block(1, 7, &chunk(1, PACE_BYTES as usize / 4)); count]
}

#[test]
fn paced_blocks_are_synced_in_steps_however_they_are_batched() {
    for (pace, class, batch, syncs) in [
        (Pace::InSteps, Class::Durable, 18, 4),
        (Pace::InSteps, Class::Durable, 3, 4),
        (Pace::InSteps, Class::Durable, 1, 4),
        (Pace::InSteps, Class::Transient, 18, 0),
        (Pace::AtOnce, Class::Durable, 18, 0),
    ] {
        let disk = disk(1);
        let (store, before) = (open(&disk), disk.count(Op::Sync));
        for blocks in blocks(18).chunks(batch) {
            assert_eq!(store.write_at(pace, class, blocks).unwrap().len(), batch);
        }
        assert_eq!(disk.count(Op::Sync) - before, syncs, "{pace:?} {class:?} {batch}");
    }
}

#[test]
fn failed_step_stops_the_store_and_leaves_no_block_live() {
    let disk = disk(1);
    let store = open(&disk);
    disk.fail(Op::Sync, 2, Fault::Io);
    assert!(store.write_at(Pace::InSteps, Class::Durable, &blocks(12)).is_err());
    assert_eq!(store.usage(Class::Durable).live_bytes, 0);
    disk.heal();
    assert!(store.has_stopped());
    assert!(matches!(store.sync(), Err(StorageError::Stopped { .. })));
}

#[test]
fn rewritten_blocks_have_a_file_of_their_own_which_is_synced_too() {
    for seed in 0..20 {
        let disk = disk(seed);
        let store = open(&disk);
        let write = |purpose| store.write_for(purpose, Pace::AtOnce, Class::Durable, &blocks(1)).unwrap()[0];
        let new = write(Purpose::Moving);
        store.sync().unwrap();
        let rewritten = write(Purpose::Rewriting);
        assert_ne!(new.file, rewritten.file);
        store.sync().unwrap();
        open(&disk.crash()).read(&rewritten, QueueId(1), 7).unwrap();
    }
}

#[test]
fn open_file_of_rewritten_blocks_does_not_hide_later_closed_ones() {
    let store = open(&disk(1));
    let rewritten = store.write_for(Purpose::Rewriting, Pace::AtOnce, Class::Durable, &blocks(1)).unwrap()[0];
    let new = store.write(Class::Durable, &blocks(130)).unwrap();
    let closed = store.closed_files();
    assert_eq!([rewritten, new[0], new[129]].map(|at| closed.contains(at.file)), [false, true, false]);
}
