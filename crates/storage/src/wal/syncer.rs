//! A second thread for syncs. It syncs a large write while the writer thread writes the next records, and the
//! [copy](super::last_write) of a small write while the writer thread syncs the original.
//!
//! It has one job at a time, and only the writer thread announces a durable position.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use posthouse_model::fail_points;
use posthouse_model::ids::Lsn;

use super::Inner;
use super::files::log_file::LogFile;
use crate::error::StorageError;

/// A write of this many bytes is large: moving them takes a disk about as long as a sync of nothing.
pub(super) const LARGE_SYNC_BYTES: u64 = 256 << 10;

/// What is to be synced.
pub(super) enum Job {
    /// A log file, and then the mark at this position. `Staging::is_syncing` is cleared afterwards.
    Log(LogFile, Lsn),
    /// The copy of the last write.
    Copy,
}

type Outcome = Result<(), StorageError>;

/// The writer thread's side.
pub(super) struct Syncer {
    jobs: Sender<Job>,
    outcomes: Receiver<Outcome>,
    /// Present if the log has no threads, so that a job is done when it is begun.
    thread: Option<SyncThread>,
}

/// The other side.
pub(super) struct SyncThread {
    inner: Arc<Inner>,
    jobs: Receiver<Job>,
    outcomes: Sender<Outcome>,
}

impl Syncer {
    /// Also returns what a thread must run, if the log has threads.
    pub(super) fn new(inner: &Arc<Inner>) -> (Self, Option<SyncThread>) {
        let ((to_thread, jobs), (outcomes, from_thread)) = (mpsc::channel(), mpsc::channel());
        let mut thread = Some(SyncThread { inner: Arc::clone(inner), jobs, outcomes });
        let own = thread.take_if(|_| !inner.options.has_threads);
        (Self { jobs: to_thread, outcomes: from_thread, thread: own }, thread)
    }

    /// Begins a job. [`Self::finish`] must be called before the next one.
    pub(super) fn begin(&self, job: Job) {
        match &self.thread {
            Some(thread) => thread.work(job),
            // If the thread has panicked, `finish` says so.
            None => drop(self.jobs.send(job)),
        }
    }

    /// Waits for the job.
    pub(super) fn finish(&self) -> Outcome {
        let gone = |_| StorageError::Stopped { reason: "a log thread panicked".into() };
        self.outcomes.recv().map_err(gone)?
    }
}

impl SyncThread {
    /// Works until the writer thread has ended.
    pub(super) fn run(self) {
        self.jobs.iter().for_each(|job| self.work(job));
    }

    fn work(&self, job: Job) {
        let inner = &self.inner;
        let outcome = match job {
            Job::Copy => inner.marker.sync_copy(),
            Job::Log(file, end) => {
                let outcome = inner.sync_file(&file).and_then(|()| inner.marker.advance(end));
                inner.staging.lock().is_syncing = false;
                inner.staged.notify_one();
                outcome
            }
        };
        // The writer thread may have ended with an error of its own.
        drop(self.outcomes.send(outcome));
    }
}

impl Inner {
    /// Syncs the records in the file that is being written, and their [parts in segments](super::direct).
    pub(super) fn sync_file(&self, file: &LogFile) -> Outcome {
        if !fail_points::skips("fault.sync") {
            let target = self.options.direct.as_ref();
            let sync_direct = || target.map_or(Ok(()), |target| target.segments.sync_direct());
            self.counter.time_sync(|| sync_direct().and_then(|()| file.sync()))?;
        }
        file.file.check_place(&file.path).map_err(|error| StorageError::io("sync", &file.path, error))
    }
}
