//! Packs that the log writes straight into segments. The simulations of the parent module have them too.

use std::ops::ControlFlow;
use std::path::PathBuf;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::pack::{Form, Pack};
use posthouse_queue::stream::filter;

use super::*;
use crate::segment::{BlockIn, Thrift};
use crate::wal::{Bookmark, Content, DiskState, EntryBuffer, RaftHead, RaftKind};

const PACK_BYTES: usize = 3000;
const QUEUE: QueueId = QueueId(1);

/// Publishes one pack of two messages at a time, and waits for its confirm.
fn publish(owner: &Owner, packs: usize) {
    for _ in 0..packs {
        owner.enqueue_packs(&[QUEUE.0], (2, 2), PACK_BYTES, 0);
        owner.store.wal().sync().unwrap();
    }
}

fn segment_files(disk: &SimDisk) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join("segments");
    disk.list(&dir).unwrap().iter().map(|name| dir.join(name)).collect()
}

/// Counts the runs of a pack's filling in a directory's files.
fn copies_in(disk: &SimDisk, dir: &str) -> usize {
    let is_pack = |run: &&[u8]| run.len() > PACK_BYTES - 100;
    let in_dir = disk.contents().into_iter().filter(|(path, _)| path.starts_with(Path::new(DIR).join(dir)));
    in_dir.map(|(_, bytes)| bytes.split(|byte| *byte != b'.').filter(is_pack).count()).sum()
}

#[test]
fn packs_are_written_once_and_their_files_go_with_them() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    publish(&owner, 6);
    owner.page_out(QUEUE.0).unwrap();
    publish(&owner, 5);
    assert!(owner.store.wal().could_release(), "the packs count as filling the log's files");
    for _ in 0..2 {
        assert_eq!(owner.store.reclaim(&owner, Thrift::Idle).unwrap().rewritten_bytes, 0);
    }
    assert_eq!((copies_in(&disk, "wal"), copies_in(&disk, "segments")), (0, 11));
    publish(&owner, 3);
    owner.purge(QUEUE.0);
    owner.store.wal().sync().unwrap();
    owner.store.reclaim(&owner, Thrift::Idle).unwrap();
    assert_eq!(segment_files(&disk), Vec::<PathBuf>::new());
    crash(&mut disk.clone(), owner);
}

#[test]
fn packs_outlast_crashes_and_are_not_copied_afterwards() {
    let mut disk = new_disk(1);
    let (mut owner, _) = start(&disk, None);
    for round in 1..=4 {
        publish(&owner, 5);
        if round == 2 {
            owner.page_out(QUEUE.0).unwrap();
            owner.store.replace(&owner, || {}).unwrap();
        }
        owner = crash(&mut disk, owner);
        let segments = owner.store.segments();
        assert_eq!(
            (segments.usage(Class::Durable).live_bytes as usize / PACK_BYTES, segments.reclaimable_bytes()),
            (5 * round, 0)
        );
        owner.store.replace(&owner, || {}).unwrap();
        assert_eq!((owner.unsettled(), copies_in(&disk, "segments")), (10 * round, 5 * round));
        owner.accounts_agree();
    }
    let owner = restart(&disk, owner);
    assert_eq!((owner.unsettled(), copies_in(&disk, "segments")), (40, 20));
}

/// A killed process may leave a block that only the kernel has, and the next one acts on it.
#[test]
fn block_of_a_failed_sync_is_made_durable_by_the_next_start() {
    for seed in 0..20 {
        let mut disk = new_disk(seed);
        let (store, recovered) = open(&disk).unwrap();
        let owner = Owner::new(store, &recovered, None);
        publish(&owner, seed as usize % 2);
        disk.fail(Op::Sync, 1, Fault::Io);
        owner.enqueue_packs(&[QUEUE.0], (2, 2), PACK_BYTES, 0);
        owner.store.wal().sync().unwrap_err();
        let owner = end_process(&mut disk, owner);
        assert_eq!(crash(&mut disk, owner).unsettled() as u64, 2 + 2 * (seed % 2));
    }
}

#[test]
fn damaged_or_missing_block_is_named_and_costs_only_its_packs() {
    for is_missing in [false, true] {
        let disk = new_disk(1);
        let (owner, _) = start(&disk, None);
        publish(&owner, 5);
        owner.store.wal().sync_mark();
        let disk = disk.crash();
        let last = segment_files(&disk).pop().unwrap();
        match is_missing {
            true => disk.remove(&last).unwrap(),
            false => disk.corrupt(&last, 1000, 1),
        }
        let (_, recovered) = open(&disk).unwrap();
        let [damage] = &recovered.damages[..] else { panic!("{:?}", recovered.damages) };
        assert!(damage.to_string().contains(last.to_str().unwrap()), "{damage}");
        assert_eq!(recovered.queues[0].state.live(), 8);
    }
}

#[test]
fn directory_without_the_segments_of_its_log_is_refused_until_they_are_back() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    publish(&owner, 3);
    owner.store.wal().sync_mark();
    let mut disk = disk.crash();
    let (files, aside) = (segment_files(&disk), |file: &Path| Path::new(DIR).join(file.file_name().unwrap()));
    files.iter().for_each(|file| disk.rename(file, &aside(file)).unwrap());
    for _ in 0..2 {
        let Err(error) = open(&disk) else { panic!("it was opened") };
        assert!(error.to_string().contains("everything in segments"), "{error}");
    }
    files.iter().for_each(|file| disk.rename(&aside(file), file).unwrap());
    assert_eq!(crash(&mut disk, owner).unsettled(), 6);
}

#[test]
fn log_is_not_retained_where_it_refers_to_a_damaged_file() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    let (wal, segments) = (owner.store.wal(), owner.store.segments());
    publish(&owner, 2);
    let end = wal.durable();
    publish(&owner, 1);
    assert_eq!((wal.last_bytes(1 << 20), segments.damaged_log_end()), (0, None));
    segments.condemn(segments.live_files()[0]);
    assert_eq!((wal.last_bytes(1 << 20), segments.damaged_log_end()), (end, Some(end)));
    let damaged = segment_files(&disk).remove(0);
    owner.store.reclaim(&owner, Thrift::Idle).unwrap();
    assert_eq!((segments.damaged_log_end(), segments.untaken_bytes()), (None, 0));
    assert!(!segment_files(&disk).contains(&damaged));
    assert_eq!(crash(&mut disk.clone(), owner).unsettled(), 6);
}

#[test]
fn packs_are_copied_out_of_a_file_with_a_damaged_header() {
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    publish(&owner, 2);
    let mut disk = disk.crash();
    disk.corrupt(&segment_files(&disk)[0], 9, 1);
    let owner = crash(&mut disk, owner);
    assert_eq!(restart(&disk, owner).unsettled(), 4);
}

#[test]
fn packs_stay_in_the_log_while_no_segment_can_be_written() {
    let low = DiskState { free_bytes: 0, limit_bytes: 1, is_low: true, is_low_elsewhere: false };
    let faults =
        [(Op::Create, Fault::TooManyFiles), (Op::SyncDir, Fault::TooManyFiles), (Op::Write, Fault::NoSpace)];
    for fault in faults.map(Some).into_iter().chain([None]) {
        let mut disk = new_disk(1);
        let (store, recovered) = open(&disk).unwrap();
        let owner = Owner::new(store, &recovered, None);
        match fault {
            Some((op, fault)) => disk.fail(op, 1, fault),
            None => owner.store.wal().fit(low),
        }
        publish(&owner, 1);
        assert_eq!((copies_in(&disk, "wal"), copies_in(&disk, "segments")), (1, 0), "{fault:?}");
        assert_eq!(crash(&mut disk, owner).unsettled(), 2);
    }
}

fn block(first_seq: Seq, filling: u8) -> BlockIn {
    let mut builder = ChunkBuilder::default();
    builder.push_pack(1, 0, b"\0\0", &Pack::whole(Form::Kafka, 2, 0, b"", &[filling; PACK_BYTES]));
    let chunk: Arc<Chunk> = Arc::new(builder.finish());
    BlockIn { queue: QUEUE, first_seq, summary: filter::summarize(&chunk, filter::DEFAULT_BYTES), chunk }
}

/// Stages an entry with the blocks, as a follower does. Returns its position and its content.
fn stage_entry(wal: &Wal, blocks: &[BlockIn]) -> (Lsn, Vec<u8>) {
    let buffer = EntryBuffer::default();
    for block in blocks {
        buffer.stage().note(QUEUE, b"key", b"value");
        buffer.stage().enqueue(&[(QUEUE, block.first_seq)], 2, Payload::Copy(block.chunk.bytes()));
    }
    let (content, mut stage) = (buffer.take().unwrap().0, wal.stage());
    let (at, head) = (stage.position(), RaftHead { kind: RaftKind::Entry, group: 1, index: 1, term: 1 });
    stage.raft(head, b"", &Content::summed(content.clone()));
    (at, content.into())
}

#[test]
fn packs_of_entries_are_read_back_and_taken_only_by_equal_blocks() {
    let disk = new_disk(1);
    let (store, _) = open(&disk).unwrap();
    let (wal, segments, blocks) = (store.wal(), store.segments(), [block(0, b'.'), block(2, b'.')]);
    let (at, content) = stage_entry(wal, &blocks);
    wal.await_direct_block(&blocks[0], wal.appended());
    let mut read = Vec::new();
    let mut visit = |_, _, body: &[u8]| {
        read.push(body.to_vec());
        ControlFlow::Continue(())
    };
    wal.read_back(1, at, &mut Bookmark::default(), &mut visit).unwrap();
    assert_eq!(read, [content]);
    let file = segment_files(&disk).remove(0);
    disk.corrupt(&file, 1000, 1);
    let error =
        wal.read_back(1, at, &mut Bookmark::default(), &mut |_, _, _| ControlFlow::Continue(())).unwrap_err();
    assert!(error.to_string().contains(file.to_str().unwrap()), "{error}");
    disk.corrupt(&file, 1000, 1);

    // A new leader has other messages with the same numbers.
    let written = [blocks[0].clone(), block(2, b'x')];
    for (block, location) in written.iter().zip(segments.write(Class::Durable, &written).unwrap()) {
        assert_eq!(segments.read(&location, QUEUE, block.first_seq).unwrap().bytes(), block.chunk.bytes());
    }
    assert_eq!((copies_in(&disk, "wal"), copies_in(&disk, "segments")), (0, 2));
}

#[test]
fn torn_batch_stays_torn_when_its_packs_come_again() {
    let open_log = |disk: &SimDisk| {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.create_dir_all(&Path::new(DIR).join("segments")).unwrap();
        let (dir, mut records) = (Path::new(DIR).join("wal"), 0);
        let mut count = |_, _: LogRecord<'_>| {
            records += 1;
            Ok(())
        };
        let segments = Arc::new(SegmentStore::open(disk.clone(), Path::new(DIR), 0, SEGMENT_BYTES).unwrap());
        let options = WalOptions { direct: Some(DirectTarget { segments, least_bytes: 1 }), ..options().wal };
        let (wal, report) = Wal::open(disk, &dir, options, 0, Arc::new(NoEvents), &mut count).unwrap();
        (wal, report, records)
    };
    let disk = new_disk(1);
    let (wal, ..) = open_log(&disk);
    stage_entry(&wal, &[block(0, b'.'), block(2, b'.')]);
    wal.sync().unwrap();
    let disk = disk.crash();
    let lost = segment_files(&disk);
    disk.remove(&lost[0]).unwrap();

    let (wal, report, _) = open_log(&disk);
    assert_eq!((report.end, report.torn.is_some()), (0, true));
    wal.stage().queue_deleted(QueueId(9));
    stage_entry(&wal, &[block(0, b'.'), block(2, b'.')]);
    wal.sync().unwrap();
    assert_eq!(segment_files(&disk), lost);
    let (_, report, records) = open_log(&disk.crash());
    assert_eq!((report.end, report.damage, records), (wal.durable(), Vec::new(), 2));
}
