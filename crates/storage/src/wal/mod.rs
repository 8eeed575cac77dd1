//! The one write-ahead log of a data directory: records of all queues, interleaved, written and synced in batches.
//!
//! It knows records and positions. The owner decides what a record means to a queue and when the log may forget it: it
//! writes live messages to segments, then a checkpoint, and calls [`Wal::release_below`].
//!
//! `log_format` lays out the bytes, `staging` accepts records, `log_writer` writes them and shares the syncs with
//! `syncer`, `ring` manages the files (`log_file`), `log_reader` reads everything at start, `read_back` single records
//! later. `direct` keeps large packs out of the log's files.

mod content;
mod counts;
mod direct;
mod files;
mod last_write;
pub mod log_format;
mod log_writer;
pub(crate) mod mark;
mod options;
mod read;
mod staging;
mod syncer;
#[cfg(test)]
mod tests;
mod turns;
mod unproven;
mod waiters;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use posthouse_model::ids::Lsn;
use posthouse_model::lasting;
use posthouse_model::sync::{Condvar, Mutex};

pub use content::{Content, join_crcs};
pub use counts::{LogCounts, LogHistograms, SYNC_US_BOUNDS, WRITE_BYTES_BOUNDS};
pub use direct::DirectTarget;
pub use files::room::DiskState;
pub use files::shortage::Shortage;
pub(crate) use files::spacing::CheckpointCost;
pub use log_format::{Enqueue, Group, LogRecord, RaftHead, RaftKind};
pub use mark::Marking;
pub use options::WalOptions;
pub use posthouse_model::queue_record::Payload;
pub use read::log_reader::verify;
pub use read::read_back::Bookmark;
pub use read::report::{Damage, DamageKind, ReplayReport, TornTail};
pub(crate) use read::scan::{LogCensus, census};
pub use staging::{EntryBuffer, Originals, Stage, lock_order};
pub use waiters::LogWaiter;

use crate::disk::Disk;
use crate::error::StorageError;
use crate::journal::Journals;
use files::log_file::LogFileFactory;
use files::ring::Ring;
use log_writer::LogWriter;
use mark::Marker;
use staging::Staging;
use syncer::Syncer;
use waiters::Watermark;

/// Notifications of the log to its owner. Called on the log's own threads (or within [`Wal::release_below`]), without
/// any of its locks.
pub trait WalEvents: Send + Sync {
    /// Reports that a write or sync failed: the log has stopped permanently and nothing more becomes durable. Called
    /// once.
    fn fatal(&self, error: &StorageError);

    /// Reports that the log lacks disk space or file descriptors, or no longer does (`None`). Meanwhile records go to
    /// the preallocated files: throttle publishers, and accept settlements.
    fn shortage(&self, of: Option<Shortage>);

    /// Requests a checkpoint, because more than half of the ring waits to be released: write live messages below
    /// `up_to` to segments, write a checkpoint, release. Called again for each file filled.
    fn checkpoint_wanted(&self, up_to: Lsn);

    /// Reports that a file is full. A busy log fills a small disk faster than a timer would notice.
    fn file_filled(&self) {}

    /// Reports that the log is no longer congested, after [`Wal::is_congested`] returned true.
    fn drained(&self);
}

/// The open log. Dropping it closes it.
pub struct Wal {
    inner: Arc<Inner>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Present if there are no threads.
    writer: Option<Mutex<LogWriter>>,
}

/// State shared by the log's threads.
struct Inner {
    options: WalOptions,
    events: Arc<dyn WalEvents>,
    maker: LogFileFactory,
    marker: Marker,
    staging: Mutex<Staging>,
    /// Wakes the writer thread after staging.
    staged: Condvar,
    appended: AtomicU64,
    written: Watermark,
    durable: Watermark,
    /// See [`Staging::is_lazy`].
    lazy: AtomicBool,
    ring: Mutex<Ring>,
    ring_changed: Condvar,
    over_limit: AtomicBool,
    /// See [`Wal::retire_files`].
    retired_below: AtomicU64,
    journals: Journals,
    /// A caller saw the log congested and is to be notified of the end.
    congested: AtomicBool,
    /// See [`Ring::is_stuck`].
    stuck: AtomicBool,
    /// See [`Wal::is_low`].
    is_low: AtomicBool,
    /// The largest size of ordinary files that the disk has room for.
    largest_file: AtomicU64,
    counter: counts::Counter,
    stopped: AtomicBool,
    stop_reason: OnceLock<String>,
}

impl Wal {
    /// Opens the log in `dir`, which is created if missing, and passes every record from position `start` (the last
    /// checkpoint's) to `replay`, in order, with its position. `start` must be a position between two records.
    ///
    /// An incomplete write at the end is truncated. Damage anywhere else is copied into `dir`/quarantine, reported, and
    /// skipped. An error from `replay` is returned.
    ///
    /// # Errors
    /// Reading fails; a file has a newer format; the first file cannot be made.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        mut options: WalOptions,
        start: Lsn,
        events: Arc<dyn WalEvents>,
        replay: &mut dyn FnMut(Lsn, LogRecord<'_>) -> Result<(), StorageError>,
    ) -> Result<(Arc<Self>, ReplayReport), StorageError> {
        options.check()?;
        options.small_file_bytes = options.small_file_bytes.min(options.file_bytes);
        disk.create_dir_all(dir).map_err(|error| StorageError::io("make", dir, error))?;
        let maker = LogFileFactory { disk, dir: dir.to_owned(), salt_seed: options.salt_seed };
        let found = read::log_reader::recover(&maker, &options, start, replay)?;
        let position = found.report.end;
        let mut ring = found.ring;
        let reusable = ring.free.iter().position(|file| file.bytes == ring.file_bytes);
        let file = match (found.starter, reusable.and_then(|at| ring.free.remove(at))) {
            (Some(file), reusable) => {
                ring.total_bytes += file.bytes;
                ring.free.extend(reusable);
                file
            }
            (None, Some(mut file)) => {
                let number = ring.take_number();
                maker.reuse(&mut file, number)?;
                file
            }
            (None, None) => {
                let file = maker.starter(ring.take_number(), options.small_file_bytes)?;
                ring.total_bytes += file.bytes;
                file
            }
        };
        found.marker.use_file(Some(&file))?;
        ring.current = Some(file.clone());
        let inner = Arc::new(Inner::new(options, events, maker, found.marker, position, ring));
        let (syncer, sync_thread) = Syncer::new(&inner);
        let writer = LogWriter::new(Arc::clone(&inner), syncer, file, position, found.next_batch);
        let mut wal = Self { inner: Arc::clone(&inner), threads: Mutex::default(), writer: None };
        if let Some(sync_thread) = sync_thread {
            wal.spawn("posthouse-log", move || writer.run())?;
            wal.spawn("posthouse-sync", move || sync_thread.run())?;
            wal.spawn("posthouse-files", move || inner.keep_files())?;
        } else {
            wal.writer = Some(Mutex::new(writer));
        }
        Ok((Arc::new(wal), found.report))
    }

    /// Returns the numbers of writes and syncs since it was opened.
    pub fn counts(&self) -> LogCounts {
        self.inner.counter.counts()
    }

    /// Returns the durations of those syncs and the sizes of those writes.
    pub fn histograms(&self) -> LogHistograms {
        self.inner.counter.histograms()
    }

    /// Returns how long the sync that is under way has taken so far.
    pub fn current_sync(&self) -> Option<Duration> {
        self.inner.counter.current_sync()
    }

    /// Starts making files ahead of need. Not done at opening, because their syncs would slow the rest of a start.
    pub fn start_preallocating(&self) {
        self.inner.ring.lock().start_preallocating();
        self.inner.ring_changed.notify_all();
    }

    /// Takes the staging lock. Keep it short, and never wait for the log while holding it.
    pub fn stage(&self) -> Stage<'_> {
        Stage::new(self)
    }

    /// Returns the journals of images. They get the records of queues as they are written; the owner adds the changes
    /// of replication groups when it has applied them.
    pub fn journals(&self) -> &Journals {
        &self.inner.journals
    }

    /// Returns the position after everything staged.
    pub fn appended(&self) -> Lsn {
        self.inner.appended.load(Ordering::Acquire)
    }

    /// Returns the position below which everything is on disk.
    pub fn durable(&self) -> Lsn {
        self.inner.durable.position()
    }

    /// Returns the position below which everything was written to the operating system: it survives a crash of this
    /// process, not of the machine.
    pub fn written(&self) -> Lsn {
        self.inner.written.position()
    }

    /// Notifies `waiter` once when everything below `lsn` is written: at once, on this thread, if it is already. Never
    /// when the log stops before.
    pub fn notify_when_written(&self, lsn: Lsn, waiter: Arc<dyn LogWaiter>) {
        self.inner.written.notify(lsn, waiter);
    }

    /// Notifies `waiter` once when everything below `lsn` is durable: at once, on this thread, if it is already. Never
    /// when the log stops before. This may take the staging lock, so the caller must not have locked a queue.
    pub fn notify_when_durable(&self, lsn: Lsn, waiter: Arc<dyn LogWaiter>) {
        lock_order::assert_may_stage();
        if self.durable() < lsn {
            self.inner.hurry();
        }
        self.inner.durable.notify(lsn, waiter);
    }

    /// Blocks until everything staged so far is durable. For shutdown and tests.
    ///
    /// # Errors
    /// The log stopped before.
    pub fn sync(&self) -> Result<(), StorageError> {
        let lsn = self.appended();
        self.turn_until(lsn);
        self.inner.hurry();
        self.inner.durable.wait(lsn, || self.inner.stopped.load(Ordering::Acquire));
        if self.durable() < lsn { self.inner.check_running() } else { Ok(()) }
    }

    /// Returns whether callers should stop accepting messages: too much is staged, too many files wait to be released,
    /// or the log has stopped. [`WalEvents::drained`] follows when it is over (not after a stop).
    pub fn is_congested(&self) -> bool {
        if !self.inner.over(1) {
            return false;
        }
        self.inner.congested.store(true, Ordering::SeqCst);
        // Checked again: it may have drained before the flag was set, and then there is no notification.
        self.inner.over(1)
    }

    /// Returns the resource that was missing for another log file, or for a write, at the last attempt.
    pub fn shortage(&self) -> Option<Shortage> {
        self.inner.ring.lock().shortage()
    }

    /// Returns the position up to which messages should be written to segments for a checkpoint, when more than half of
    /// the ring waits for one.
    pub fn checkpoint_wanted(&self) -> Option<Lsn> {
        self.inner.ring.lock().checkpoint_wanted(&self.inner.options)
    }

    /// Returns whether a checkpoint at the durable position would release a file.
    pub fn could_release(&self) -> bool {
        !self.inner.ring.lock().sealed.is_empty()
    }

    /// Allows the reuse of every file that lies wholly below `lsn`. The checkpoint that says so must be durable.
    pub fn release_below(&self, lsn: Lsn) {
        self.inner.release_files(lsn);
    }

    /// Returns where the last `bytes` of the log begin, limited to half the size at which [`Self::is_congested`]
    /// becomes true, and to what follows all references to damaged segments.
    pub fn last_bytes(&self, bytes: u64) -> Lsn {
        let bytes = bytes.min(self.inner.options.max_bytes() / 2);
        // Small batches take more space in files than they take positions.
        let by_position = self.appended().saturating_sub(bytes);
        let damaged = self.inner.options.direct.as_ref().and_then(|target| target.segments.damaged_log_end());
        self.inner.ring.lock().last_files(bytes).max(by_position).max(damaged.unwrap_or(0))
    }

    /// Returns the bytes of all log files.
    pub fn total_bytes(&self) -> u64 {
        self.inner.ring.lock().total_bytes
    }

    /// Returns the bytes of the files that are in use: no checkpoint has released them.
    pub fn live_bytes(&self) -> u64 {
        let ring = self.inner.ring.lock();
        ring.sealed.iter().map(|sealed| &sealed.file).chain(&ring.current).map(|file| file.bytes).sum()
    }

    /// Prepares for [`Self::close`]. On a disk that stays full the log now stops after a few attempts,
    /// [`WalOptions::retry`] apart, and drops records that are not durable. None of them was reported as durable.
    pub fn begin_close(&self) {
        self.inner.ring.lock().closing = true;
        self.inner.ring_changed.notify_all();
    }

    /// Writes and syncs everything staged, marks the log as closed and ends its threads. Records staged later are
    /// dropped.
    ///
    /// # Errors
    /// The log stopped before everything was durable.
    pub fn close(&self) -> Result<(), StorageError> {
        self.begin_close();
        {
            let mut staging = self.inner.staging.lock();
            staging.closing = true;
            staging.must_wake();
            self.inner.staged.notify_all();
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() {
            return Ok(()); // closed before
        }
        let mut threads = threads.into_iter();
        threads.next().into_iter().for_each(join);
        self.inner.ring.lock().done = true;
        self.inner.ring_changed.notify_all();
        threads.for_each(join);
        if self.inner.end("the log is closed".into()) { Ok(()) } else { self.inner.check_running() }
    }

    fn spawn(&self, name: &'static str, body: impl FnOnce() + Send + 'static) -> Result<(), StorageError> {
        let guard = StopOnPanic(Arc::clone(&self.inner));
        let thread =
            std::thread::Builder::new().name(name.to_owned()).spawn(lasting::work(name, move || {
                let _guard = guard;
                body();
            }));
        let thread = thread.map_err(|error| StorageError::io("start thread", Path::new(name), error))?;
        self.threads.lock().push(thread);
        Ok(())
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "closing the log failed");
        }
    }
}

/// Waits for a thread's end, unless a waiter's call drops the last handle on that very thread.
fn join(thread: JoinHandle<()>) {
    if thread.thread().id() != std::thread::current().id() {
        let _ = thread.join(); // a panic was noted by `StopOnPanic`
    }
}

struct StopOnPanic(Arc<Inner>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop(StorageError::Stopped { reason: "a log thread panicked".into() });
        }
    }
}

impl Inner {
    fn new(
        options: WalOptions,
        events: Arc<dyn WalEvents>,
        maker: LogFileFactory,
        marker: Marker,
        position: Lsn,
        ring: Ring,
    ) -> Self {
        Self {
            is_low: AtomicBool::new(false),
            largest_file: AtomicU64::new(options.file_bytes),
            options,
            events,
            maker,
            marker,
            staging: Mutex::new(Staging::new(position)),
            staged: Condvar::new(),
            appended: AtomicU64::new(position),
            written: Watermark::new(position),
            durable: Watermark::new(position),
            lazy: AtomicBool::new(false),
            ring: Mutex::new(ring),
            ring_changed: Condvar::new(),
            over_limit: AtomicBool::new(false),
            retired_below: AtomicU64::new(0),
            journals: Journals::default(),
            congested: AtomicBool::new(false),
            stuck: AtomicBool::new(false),
            counter: counts::Counter::default(),
            stopped: AtomicBool::new(false),
            stop_reason: OnceLock::new(),
        }
    }

    fn note_appended(&self, position: Lsn, lazy: bool) {
        self.lazy.store(lazy, Ordering::Relaxed);
        self.appended.store(position, Ordering::SeqCst);
    }

    /// Writes and syncs without delay, because a caller waits.
    fn hurry(&self) {
        lock_order::assert_may_stage();
        if self.lazy.load(Ordering::Relaxed) {
            let wake = self.staging.lock().hurry();
            if wake {
                self.staged.notify_one();
            }
        }
    }

    fn advance_durable(&self, durable: Lsn, due: &mut Vec<Arc<dyn LogWaiter>>) {
        self.durable.raise(durable, due);
        self.check_drained();
    }

    /// Returns whether more than `1 / part` of the allowed bytes is staged, or the log cannot continue for another
    /// reason.
    fn over(&self, part: u64) -> bool {
        let durable = self.durable.position();
        let staged = self.appended.load(Ordering::SeqCst).saturating_sub(durable);
        staged >= self.options.staging_bytes / part
            || self.over_limit.load(Ordering::SeqCst)
            || self.stopped.load(Ordering::SeqCst)
    }

    fn check_drained(&self) {
        if self.congested.load(Ordering::SeqCst)
            && !self.over(2)
            && self.congested.swap(false, Ordering::SeqCst)
        {
            self.events.drained();
        }
    }

    /// Stops the log for good after `error`.
    fn stop(&self, error: StorageError) {
        if self.end(error.to_string()) {
            self.events.fatal(&error);
        }
    }

    /// Stops everything; returns whether it was the first call.
    fn end(&self, reason: String) -> bool {
        let first = self.stop_reason.set(reason).is_ok();
        self.stopped.store(true, Ordering::SeqCst);
        {
            let mut staging = self.staging.lock();
            staging.stopped = true;
            staging.buffer.clear();
            self.staged.notify_all();
        }
        self.durable.wake_blocked();
        // Under the lock, so that no thread misses it between its check of `stopped` and its wait.
        drop(self.ring.lock());
        self.ring_changed.notify_all();
        first
    }

    fn check_running(&self) -> Result<(), StorageError> {
        if !self.stopped.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(StorageError::Stopped { reason: self.stop_reason.get().cloned().unwrap_or_default() })
    }
}
