//! A log that has lost records at its end, which only its mark shows.

use super::*;

type Harm = fn(&SimDisk, &Path, u64);

const TRUNCATE: Harm = |disk, path, at| disk.open(path, Access::ReadWrite).unwrap().set_len(at).unwrap();
const REMOVE: Harm = |disk, path, _| disk.remove(path).unwrap();

fn marked() -> WalOptions {
    WalOptions { marking: Marking::PositionAndFile, ..small() }
}

/// Returns a disk after a power cut, the log's end, and the place of its last batch.
fn after_power_cut(seed: u64, syncs_mark: bool) -> (SimDisk, Lsn, PathBuf, u64) {
    let disk = SimDisk::new(seed);
    let (wal, _, _, _events) = open(&disk, marked(), 0).unwrap();
    for round in 0..20 {
        enqueue(1, round, 1, 1000).stage(&wal, false);
        wal.sync().unwrap();
    }
    if syncs_mark {
        wal.sync_mark();
    }
    let disk = disk.crash();
    let (path, at, ..) = damage::batches(&disk).pop().unwrap();
    (disk, wal.durable(), path, at)
}

/// Every start must report the loss, whether or not the one before has written anything.
fn expect_loss(mut disk: SimDisk) -> Lsn {
    // The harm itself must survive the power cut.
    for path in disk.contents().keys() {
        let _ = disk.open(path, Access::ReadWrite).and_then(|file| file.sync_data());
    }
    disk.sync_dir(Path::new(DIR)).unwrap();
    let checked = verify(&disk, Path::new(DIR), 0, &mut |_, _| Ok(())).unwrap();
    let lost = checked.damage[0].lsns.clone();
    for run in 0..3 {
        let (wal, report, entries, _events) = open(&disk, marked(), 0).unwrap();
        assert_eq!(report.damage[0].lsns, lost, "run {run}");
        assert_eq!(entries.len() as u64, checked.records + run / 2);
        if run == 1 {
            enqueue(2, 0, 1, 10).stage(&wal, false);
            wal.sync().unwrap();
        }
        disk = disk.crash();
    }
    lost.end
}

#[test]
fn any_loss_below_the_mark_is_damage() {
    let harms: [Harm; 6] = [
        TRUNCATE,
        REMOVE,
        |disk, path, _| TRUNCATE(disk, path, 0),
        |disk, path, at| disk.corrupt(path, at + 9, 1),
        |disk, path, at| disk.corrupt(path, at + 200, 1),
        |disk, path, at| disk.open(path, Access::ReadWrite).unwrap().write_all_at(&[0; 1024], at).unwrap(),
    ];
    for harm in harms {
        let (disk, end, path, at) = after_power_cut(1, true);
        harm(&disk, &path, at);
        assert_eq!(expect_loss(disk), end);
    }
}

#[test]
fn truncated_or_missing_file_is_damage_even_if_the_mark_was_not_synced() {
    for seed in 0..20 {
        for harm in [TRUNCATE, REMOVE, |disk, path, at| TRUNCATE(disk, path, at + 600)] {
            let (disk, _, path, at) = after_power_cut(seed, false);
            harm(&disk, &path, at);
            expect_loss(disk);
        }
    }
}

const MARK: &str = "/data/DURABLE";

/// Returns a disk after a power cut, with a log whose mark is exact and whose last batch has a body of this size.
fn exact_after_power_cut(seed: u64, body: usize) -> (SimDisk, Lsn) {
    let disk = SimDisk::new(seed);
    let (wal, _, _, _events) = open(&disk, marked(), 0).unwrap();
    wal.set_exact_mark(true);
    for round in 0..=seed {
        enqueue(1, round, 1, if round == seed { body } else { 1000 }).stage(&wal, false);
        wal.sync().unwrap();
    }
    (disk.crash(), wal.durable())
}

#[test]
fn flipped_bit_in_a_large_last_write_is_damage_if_the_mark_is_exact() {
    for seed in 0..20 {
        let (disk, end) = exact_after_power_cut(seed, 70_000);
        let (path, at, ..) = damage::batches(&disk).pop().unwrap();
        disk.corrupt(&path, at + 200, 1);
        assert_eq!(expect_loss(disk), end);
    }
}

#[test]
fn small_last_write_is_restored_from_its_copy_if_the_mark_is_exact() {
    let harms: [Harm; 4] = [
        |disk, path, at| disk.corrupt(path, at + 9, 1),
        |disk, path, at| disk.corrupt(path, at + 200, 1),
        |disk, path, at| disk.open(path, Access::ReadWrite).unwrap().write_all_at(&[0; 1536], at).unwrap(),
        |disk, path, at| {
            disk.corrupt(path, at + 200, 1);
            // As after a power cut during the mark of a checkpoint.
            disk.corrupt(Path::new(MARK), 9, 1);
        },
    ];
    for (seed, harm) in (0..20).flat_map(|seed| harms.map(|harm| (seed, harm))) {
        let (mut disk, end) = exact_after_power_cut(seed, 1000);
        let (path, at, ..) = damage::batches(&disk).pop().unwrap();
        harm(&disk, &path, at);
        let harmed = disk.contents();
        let checked = verify(&disk, Path::new(DIR), 0, &mut |_, _| Ok(())).unwrap();
        assert_eq!((checked.damage, checked.end, checked.records), (Vec::new(), end, seed + 1));
        assert!(disk.contents() == harmed, "verifying changes nothing");
        // The second start has no copy.
        for _ in 0..2 {
            let (_wal, report, entries, _events) = open(&disk, marked(), 0).unwrap();
            assert_eq!((report.damage, report.end), (Vec::new(), end));
            assert_eq!(entries[seed as usize].1, enqueue(1, seed, 1, 1000));
            disk = disk.crash();
        }
    }
}

#[test]
fn copy_shows_the_loss_of_what_it_cannot_restore() {
    for seed in 2..20 {
        let (disk, end) = exact_after_power_cut(seed, 1000);
        let (path, at, ..) = damage::batches(&disk).pop().unwrap();
        TRUNCATE(&disk, &path, at + 600);
        assert_eq!(expect_loss(disk), end);
        let (disk, _) = exact_after_power_cut(seed, 1000);
        let (path, at, first, length) = damage::batches(&disk).swap_remove(seed as usize - 2);
        disk.corrupt(&path, at + 200, 1);
        assert_eq!(expect_loss(disk), first + u64::from(length));
    }
}

#[test]
fn copies_restore_an_end_of_two_writes_and_leave_a_longer_one_lost() {
    for (seed, writes) in [(4, 2), (5, 2), (4, 3), (5, 3)] {
        let (disk, end) = exact_after_power_cut(seed, 1000);
        let (path, at, ..) = damage::batches(&disk).into_iter().nth_back(writes - 1).unwrap();
        TRUNCATE(&disk, &path, at + 200);
        TRUNCATE(&disk, &path, small().file_bytes);
        let (_wal, report, entries, _events) = open(&disk, marked(), 0).unwrap();
        let lost = if writes == 2 { 0 } else { writes };
        assert_eq!((entries.len(), report.end), (seed as usize + 1 - lost, end));
        assert_eq!(report.damage.last().map(|damage| damage.lsns.end), (lost > 0).then_some(end));
    }
}

#[test]
fn damaged_copies_lose_nothing() {
    let (disk, end) = exact_after_power_cut(5, 1000);
    for slot in last_write::SLOTS_AT {
        disk.corrupt(Path::new(MARK), slot as u64 + 200, 1);
    }
    let (_wal, report, entries, _events) = open(&disk, marked(), 0).unwrap();
    assert_eq!((report.damage, report.end, entries.len()), (Vec::new(), end, 6));
}

#[test]
fn copies_are_erased_with_retired_files_and_at_a_start() {
    let has_copy = |disk: &SimDisk| disk.contents()[Path::new(MARK)].windows(6).any(|run| run == b"secret");
    let disk = SimDisk::new(1);
    let (wal, _, _, _events) = open(&disk, marked(), 0).unwrap();
    wal.set_exact_mark(true);
    Entry::Note(QueueId(1), vec![1; 9000], b"secret".to_vec()).stage(&wal, false);
    wal.sync().unwrap();
    for marking in [Marking::Position, Marking::PositionAndFile] {
        let stopped = disk.crash();
        assert!(has_copy(&stopped));
        let _opened = open(&stopped, WalOptions { marking, ..small() }, 0).unwrap();
        assert!(!has_copy(&stopped.crash()));
    }
    wal.retire_files();
    enqueue(1, 0, 1, 10).stage(&wal, false);
    wal.sync().unwrap();
    assert!(!has_copy(&disk.crash()));
}

#[test]
fn truncation_behind_the_last_record_is_no_damage() {
    let (disk, end, path, at) = after_power_cut(1, true);
    TRUNCATE(&disk, &path, at + 2048);
    let (_wal, report, ..) = open(&disk, marked(), 0).unwrap();
    assert_eq!((report.damage, report.end), (Vec::new(), end));
}

#[test]
fn power_cut_is_never_damage() {
    for seed in 0..100 {
        let (mut disk, mut start) = (SimDisk::new(seed), 0);
        for run in 0..5 {
            let (wal, report, _, _events) = open(&disk, marked(), start).unwrap();
            assert_eq!(report.damage, [], "seed {seed}, run {run}");
            for round in 0..(seed + 7 * run) % 20 {
                wal.sync().unwrap();
                if round % 5 == 0 {
                    start = wal.durable();
                    wal.release_below(start);
                }
                enqueue(1, round, 3, 1500).stage(&wal, false);
            }
            disk = disk.crash();
        }
    }
}
