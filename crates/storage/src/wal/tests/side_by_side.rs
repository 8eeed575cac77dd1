//! What the log does at the same time, and what it writes, on a disk that records writes and holds syncs.

use std::io::{self, IoSlice};
use std::ops::Range;

use super::*;
use crate::disk::DiskFile;

/// A sync that has made its bytes durable, and returns when this is dropped.
type HeldSync = Sender<()>;

/// Whether it went to a log file, and where.
type Write = (bool, Range<u64>);

#[derive(Clone)]
struct Watched {
    disk: SimDisk,
    writes: Arc<Mutex<Vec<Write>>>,
    held: Arc<Mutex<Option<Sender<HeldSync>>>>,
}

struct WatchedFile {
    disk: Watched,
    is_log: bool,
    file: Arc<dyn DiskFile>,
}

impl Watched {
    /// Opens a log that makes no files ahead of need, so that all writes and syncs are those of records.
    fn open(marking: Marking, has_threads: bool) -> (Self, Arc<Wal>) {
        let disk = Self { disk: SimDisk::new(1), writes: Arc::default(), held: Arc::default() };
        let options = WalOptions { marking, has_threads, small_file_bytes: 8 << 20, ..WalOptions::default() };
        let (dir, events) = (Path::new(DIR), Recorder::new().0);
        let (wal, _) =
            Wal::open(Arc::new(disk.clone()), dir, options, 0, events, &mut |_, _| Ok(())).unwrap();
        disk.writes.lock().clear();
        (disk, wal)
    }

    fn hold_syncs(&self) -> Receiver<HeldSync> {
        let (sender, receiver) = mpsc::channel();
        *self.held.lock() = Some(sender);
        receiver
    }

    fn watch(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(WatchedFile { disk: self.clone(), is_log: path.starts_with(DIR), file })
    }

    fn log_bytes(&self) -> u64 {
        self.writes.lock().iter().filter(|(is_log, _)| *is_log).map(|(_, part)| part.end - part.start).sum()
    }
}

impl Disk for Watched {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.watch(path, self.disk.open(path, access)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.watch(path, self.disk.create(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }
}

impl DiskFile for WatchedFile {
    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        self.disk.writes.lock().push((self.is_log, offset..offset + length as u64));
        self.file.write_at(slices, offset)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.file.sync_data();
        let (held, released) = mpsc::channel();
        let holder = self.disk.held.lock().clone();
        if holder.is_some_and(|holder| holder.send(held).is_ok()) {
            released.recv().unwrap_err();
        }
        synced
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
}

struct Told(Sender<Lsn>);

impl LogWaiter for Told {
    fn passed(&self, lsn: Lsn) {
        self.0.send(lsn).unwrap();
    }
}

fn next<T>(events: &Receiver<T>) -> T {
    events.recv_timeout(Duration::from_secs(60)).unwrap()
}

#[test]
fn small_write_and_its_copy_are_synced_at_the_same_time() {
    let (disk, wal) = Watched::open(Marking::PositionAndFile, true);
    wal.set_exact_mark(true);
    let syncs = disk.hold_syncs();
    for round in 0..4 {
        let (before, end) = (wal.durable(), enqueue(1, round, 1, 1000).stage(&wal, false));
        let mut both = vec![next(&syncs), next(&syncs)];
        drop(both.remove(round as usize % 2));
        assert_eq!(wal.durable(), before);
        drop(both);
        wal.sync().unwrap();
        assert_eq!((wal.durable(), wal.has_unsynced_mark()), (end, false));
    }
}

#[test]
fn large_write_follows_during_a_sync_and_needs_the_next_one() {
    for is_relaxed in [false, true] {
        let (disk, wal) = Watched::open(Marking::Position, true);
        let (syncs, (sender, written)) = (disk.hold_syncs(), mpsc::channel());
        let first = enqueue(1, 0, 1, 300_000).stage(&wal, false);
        let sync = next(&syncs);
        let entry = enqueue(1, 1, 1, 300_000);
        let second = if is_relaxed { entry.stage_relaxed(&wal) } else { entry.stage(&wal, false) };
        wal.notify_when_written(second, Arc::new(Told(sender)));
        assert_eq!((next(&written), wal.durable()), (second, 0));
        drop(sync);
        let sync = next(&syncs);
        assert_eq!(wal.durable(), first);
        let (_, report, ..) = open(&disk.disk.crash(), small(), 0).unwrap();
        assert_eq!((report.damage, report.end), (Vec::new(), second));
        drop((sync, syncs));
        wal.sync().unwrap();
    }
}

#[test]
fn failed_sync_of_a_large_write_is_not_made_good_by_a_later_one() {
    let (disk, wal) = Watched::open(Marking::Position, true);
    let (syncs, (sender, written)) = (disk.hold_syncs(), mpsc::channel());
    disk.disk.fail(Op::Sync, 1, Fault::Io);
    enqueue(1, 0, 1, 300_000).stage(&wal, false);
    let sync = next(&syncs);
    wal.notify_when_written(enqueue(1, 1, 1, 300_000).stage(&wal, false), Arc::new(Told(sender)));
    next(&written);
    drop((sync, syncs));
    wal.sync().unwrap_err();
    wal.close().unwrap_err();
    assert_eq!(wal.durable(), 0);
}

#[test]
fn writes_before_a_confirm_cover_whole_pages() {
    for is_exact in [false, true] {
        let (disk, wal) = Watched::open(Marking::PositionAndFile, false);
        wal.set_exact_mark(is_exact);
        for round in 0..40 {
            enqueue(1, round, 1, (round * round * 47) as usize).stage(&wal, false);
            wal.sync().unwrap();
        }
        let writes = disk.writes.lock();
        assert_eq!(writes.len(), 80);
        assert!(writes.iter().all(|(_, part)| part.start % 4096 == 0 && part.end % 4096 == 0), "{writes:?}");
    }
}

#[test]
fn zeroes_stay_just_ahead_of_small_syncs_and_do_not_precede_large_ones() {
    for (body, most_per_byte, most_growing) in [(8000, 2.9, 4), (40_000, 1.2, 200)] {
        let (disk, wal) = Watched::open(Marking::Off, false);
        for round in 0..200 {
            enqueue(1, round, 1, body).stage(&wal, false);
            wal.sync().unwrap();
        }
        let per_byte = disk.log_bytes() as f64 / wal.durable() as f64;
        assert!(per_byte < most_per_byte, "{per_byte} bytes per byte in syncs of {body}");
        let (mut filled, mut growing) = (0, 0);
        for (_, part) in disk.writes.lock().iter() {
            assert!(part.end - part.start < body as u64 + (512 << 10) + 9216);
            growing += u64::from(part.end > filled);
            filled = filled.max(part.end);
        }
        assert!(growing <= most_growing, "{growing} syncs of {body} bytes reach unwritten space");
    }
}
