//! The log's files: made ahead of need, sealed when full, released by the owner, used again.
//!
//! One thread, the keeper, makes and removes files so that the writer thread only takes them. Only it assigns file
//! numbers, so that their order is the order of use.
//!
//! Files grow with the speed at which the log fills them. So an idle broker uses little disk space, and a busy log
//! seldom changes files or needs a checkpoint. A short burst reuses the small files instead, because each new file
//! would be [written twice](super::open_file). Files of an earlier size are removed when they are released. Files
//! shrink again when the disk has no [room](super::room).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_model::ids::Lsn;

use super::log_file::LogFile;
use super::room::Room;
use super::shortage::{Shortage, Shortages};
use super::spacing::CheckpointCost;
use crate::error::StorageError;
use crate::reserve::Purpose;
use crate::wal::{Inner, Wal, WalOptions};

/// A log that takes files at least this often may fill more of them during a checkpoint than the ring has. It keeps
/// those, or it would make and zero them again each time.
const RUSH: Duration = Duration::from_secs(3);

/// A load is a short burst until it has filled a ring of the smallest files so many times.
const BURST_RINGS: u64 = 16;

/// During a burst, files need to last only this fraction of the usual time.
const BURST_HASTE: u32 = 100;

/// A full file: its records' positions are `first..end`.
pub(in crate::wal) struct Sealed {
    pub(in crate::wal) file: LogFile,
    pub(in crate::wal) first: Lsn,
    pub(in crate::wal) end: Lsn,
}

/// All files.
#[derive(Default)]
pub(in crate::wal) struct Ring {
    /// The one being written.
    pub(in crate::wal) current: Option<LogFile>,
    /// Made and synced, to be used in order.
    pub(in crate::wal) ready: VecDeque<LogFile>,
    pub(in crate::wal) sealed: VecDeque<Sealed>,
    /// Released, or found empty at start; to be reused, the oldest first, or removed.
    pub(in crate::wal) free: VecDeque<LogFile>,
    pub(in crate::wal) next_number: u64,
    /// Length of an ordinary file.
    pub(in crate::wal) file_bytes: u64,
    /// The length that the speed of the log asks for, if that is more.
    wanted_bytes: u64,
    /// Length of the files that this process has filled.
    filled_bytes: u64,
    /// When the file being written was taken.
    taken: Option<Instant>,
    /// Length of all files, the one being written included.
    pub(in crate::wal) total_bytes: u64,
    /// The length of the file that the writer thread waits for.
    need: Option<u64>,
    shortages: Shortages,
    pub(super) room: Room,
    pub(super) cost: CheckpointCost,
    /// Whether the keeper may be at work on a retired file.
    handles_retired: bool,
    /// Files are made ahead of need.
    ahead: bool,
    /// The log is being closed: no files are made ahead of need, and the wait for a needed one is short.
    pub(in crate::wal) closing: bool,
    /// The writer thread has ended.
    pub(in crate::wal) done: bool,
}

enum Job {
    Create { number: u64, bytes: u64 },
    Reuse { file: LogFile, number: u64 },
    Remove(LogFile),
}

impl Ring {
    /// Returns the missing resource that stops the log, or soon will.
    pub(in crate::wal) fn shortage(&self) -> Option<Shortage> {
        self.shortages.now()
    }

    /// Returns whether the writer thread waits for disk space that a checkpoint may free.
    pub(in crate::wal) fn is_stuck(&self) -> bool {
        self.shortages.stop_writing(self.need.is_some())
    }

    /// Returns where the newest quarter of the sealed files starts, if they are more than half of the ring and its
    /// [extra files](super::spacing).
    pub(in crate::wal) fn checkpoint_wanted(&self, options: &WalOptions) -> Option<Lsn> {
        let ring_files = options.ring_files;
        if self.sealed.len() <= ring_files / 2 + self.extra_files(options) {
            return None;
        }
        // Not the newest ones: most of their messages will be consumed before they have to be moved.
        self.sealed.get(self.sealed.len() - ring_files / 4).or(self.sealed.back()).map(|sealed| sealed.first)
    }

    /// Returns where the newest sealed files start that take `bytes` together; 0 if all of them take less.
    pub(in crate::wal) fn last_files(&self, mut bytes: u64) -> Lsn {
        let is_enough = |sealed: &&Sealed| {
            bytes = bytes.saturating_sub(sealed.file.bytes);
            bytes == 0
        };
        self.sealed.iter().rfind(is_enough).map_or(0, |sealed| sealed.first)
    }

    /// Limits the size of files to the log's share of the disk. They shrink later than they stop growing, so that the
    /// size does not go back and forth.
    fn fit(&mut self, inner: &Inner) {
        let largest = inner.largest_file.load(Ordering::Relaxed);
        self.wanted_bytes = self.wanted_bytes.min(self.room.file_bytes(&inner.options, 2));
        self.file_bytes = self.file_bytes.min(largest);
        // The file that the writer waits for may have to be large.
        while let Some(at) = self.ready.iter().position(|file| file.bytes > largest && self.need.is_none()) {
            self.free.extend(self.ready.remove(at));
        }
    }

    fn job(&mut self, inner: &Inner) -> Option<Job> {
        self.fit(inner);
        self.handles_retired = self.ready.iter().chain(&self.free).any(|file| inner.is_retired(file));
        if self.handles_retired {
            let (retired, ready): (VecDeque<_>, _) =
                self.ready.drain(..).partition(|file| inner.is_retired(file));
            self.ready = ready;
            self.free.extend(retired);
        }
        let is_useless = |file: &LogFile| file.bytes != self.file_bytes || inner.is_retired(file);
        if let Some(at) = self.free.iter().position(is_useless) {
            return self.free.remove(at).map(Job::Remove);
        }
        let need = self.need.unwrap_or(0);
        // Numbers are in the order of use, so a file that is skipped must get a later number.
        while self.ready.front().is_some_and(|file| file.bytes < need) {
            self.free.extend(self.ready.pop_front());
        }
        let ordinary = self.file_bytes.max(self.wanted_bytes);
        let ahead = if self.ahead && !self.closing { inner.options.reserve_files } else { 0 };
        if self.ready.len() < ahead.max(usize::from(self.need.is_some())) {
            let number = self.take_number();
            let bytes = if self.ready.is_empty() { need.max(ordinary) } else { ordinary };
            let reusable = self.free.pop_front_if(|file| file.bytes == bytes);
            return Some(match reusable {
                Some(file) => Job::Reuse { file, number },
                None => Job::Create { number, bytes },
            });
        }
        if self.has_surplus(inner) { self.free.pop_back().map(Job::Remove) } else { None }
    }

    /// Returns the number of files that are reused for good.
    fn files(&self, options: &WalOptions) -> usize {
        options.ring_files + self.extra_files(options)
    }

    /// Returns whether a released file is to be removed.
    pub(super) fn has_surplus(&self, inner: &Inner) -> bool {
        let mut kept = self.files(&inner.options);
        if !self.closing && self.taken.is_some_and(|taken| taken.elapsed() < RUSH) {
            kept = self.room.files(self.file_bytes).clamp(kept, kept + inner.options.ring_files);
        }
        // Until the writer has taken the next file, its last one is both current and sealed.
        let last = self.sealed.back().zip(self.current.as_ref());
        let is_between = last.is_some_and(|(sealed, file)| sealed.file.header.number == file.header.number);
        let files = self.free.len() + self.sealed.len() + self.ready.len() + usize::from(!is_between);
        // One file stays on a low disk: another program might take its space.
        files > kept && !self.free.is_empty() || inner.is_low.load(Ordering::Relaxed) && self.free.len() > 1
    }

    pub(in crate::wal) fn start_preallocating(&mut self) {
        self.ahead = true;
    }

    pub(in crate::wal) fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }
}

impl Wal {
    /// Has all present files removed instead of reused, once they are released, because they hold data under an older
    /// key. The next record goes into a new file.
    pub(crate) fn retire_files(&self) {
        let mut ring = self.inner.ring.lock();
        self.inner.retired_below.store(ring.next_number, Ordering::Release);
        // The file is not left because it is full.
        ring.taken = None;
        ring.handles_retired = true;
        self.inner.ring_changed.notify_all();
    }

    /// Returns the bytes of the retired files that are left; more than 0 as long as there may be any.
    pub(crate) fn retired_bytes(&self) -> u64 {
        let ring = self.inner.ring.lock();
        let sealed = ring.sealed.iter().map(|sealed| &sealed.file);
        let all = sealed.chain(&ring.current).chain(&ring.ready).chain(&ring.free);
        let bytes: u64 = all.filter(|file| self.inner.is_retired(file)).map(|file| file.bytes).sum();
        bytes.max(ring.handles_retired.into())
    }
}

impl Inner {
    /// See [`Wal::retire_files`].
    pub(in crate::wal) fn is_retired(&self, file: &LogFile) -> bool {
        file.created_as < self.retired_below.load(Ordering::Acquire)
    }

    /// Returns whether the disk is low, and a smaller file is ready to take the place of the one being written.
    pub(in crate::wal) fn leaves_large_file(&self) -> bool {
        self.is_low.load(Ordering::Relaxed) && {
            let ring = self.ring.lock();
            ring.current
                .as_ref()
                .zip(ring.ready.front())
                .is_some_and(|(current, next)| next.bytes < current.bytes)
        }
    }

    /// Returns how far a new file may draw on the reserve.
    fn purpose_of_file(&self, bytes: u64) -> Purpose {
        let ring = self.ring.lock();
        match ring.ready.is_empty() {
            _ if bytes > self.options.small_file_bytes.max(ring.need.unwrap_or(0)) => Purpose::Growth,
            true => Purpose::Log,
            false => Purpose::Moving,
        }
    }

    /// Takes a file of at least `bytes` bytes that is ready for writing. Waits for the keeper, and on a full disk.
    pub(in crate::wal) fn take_file(&self, bytes: u64) -> Result<LogFile, StorageError> {
        let mut ring = self.ring.lock();
        loop {
            self.check_running()?;
            if ring.ready.front().is_some_and(|file| file.bytes >= bytes)
                && let Some(file) = ring.ready.pop_front()
            {
                ring.need = None;
                ring.taken = Some(Instant::now());
                ring.current = Some(file.clone());
                self.note_stuck(&ring);
                self.ring_changed.notify_all();
                return Ok(file);
            }
            ring.shortages.give_up()?;
            if ring.need != Some(bytes) {
                ring.need = Some(bytes);
                self.note_stuck(&ring);
                self.ring_changed.notify_all();
            }
            if self.options.has_threads {
                ring = self.ring_changed.wait(ring);
            } else {
                drop(ring);
                self.keep_files_now()?;
                ring = self.ring.lock();
            }
        }
    }

    /// Adds a full file, or one that holds nothing.
    pub(in crate::wal) fn seal_file(&self, file: LogFile, first: Lsn, end: Lsn) {
        let wanted = {
            let mut ring = self.ring.lock();
            ring.filled_bytes += file.bytes;
            let burst_bytes = BURST_RINGS * self.options.ring_files as u64 * self.options.small_file_bytes;
            let haste = if ring.filled_bytes < burst_bytes { BURST_HASTE } else { 1 };
            let time = ring.taken.map(|taken| taken.elapsed().saturating_mul(haste));
            if let Some(time) = time.filter(|time| *time < self.options.busy_fill) {
                ring.wanted_bytes = ring.wanted_bytes.max(self.options.file_bytes_after(file.bytes, time));
            }
            ring.wanted_bytes = ring.wanted_bytes.max(ring.spaced_file_bytes(&self.options));
            let file = file.kept_after(ring.sealed.len());
            ring.sealed.push_back(Sealed { file, first, end });
            ring.checkpoint_wanted(&self.options)
        };
        self.events.file_filled();
        if let Some(up_to) = wanted {
            self.events.checkpoint_wanted(up_to);
        }
    }

    pub(in crate::wal) fn release_files(&self, below: Lsn) {
        let mut ring = self.ring.lock();
        while ring.sealed.front().is_some_and(|sealed| sealed.end <= below)
            && let Some(sealed) = ring.sealed.pop_front()
        {
            ring.free.push_back(sealed.file);
        }
        self.note_total(&ring);
        drop(ring);
        self.ring_changed.notify_all();
        self.check_drained();
    }

    /// Records that a write failed on a full disk, and waits briefly before the next attempt.
    pub(in crate::wal) fn wait_for_space(&self) -> Result<(), StorageError> {
        self.change_shortages(|ring| ring.shortages.no_write(ring.closing));
        let ring = self.ring.lock();
        ring.shortages.give_up()?;
        drop(self.ring_changed.wait_timeout(ring, self.options.retry));
        self.check_running()
    }

    pub(in crate::wal) fn note_space(&self) {
        self.change_shortages(|ring| ring.shortages.wrote());
    }

    /// Runs the keeper thread.
    pub(in crate::wal) fn keep_files(&self) {
        while let Some(job) = self.next_job() {
            if let Err(error) = self.do_job(job) {
                self.stop(error);
                return;
            }
        }
    }

    /// Does the keeper's work, in a log without threads.
    pub(in crate::wal) fn keep_files_now(&self) -> Result<(), StorageError> {
        std::iter::from_fn(|| self.ring.lock().job(self)).try_for_each(|job| self.do_job(job))
    }

    fn next_job(&self) -> Option<Job> {
        let mut ring = self.ring.lock();
        loop {
            if self.stopped.load(Ordering::Acquire) {
                return None;
            }
            if let Some(job) = ring.job(self) {
                return Some(job);
            }
            if ring.done {
                return None;
            }
            ring = self.ring_changed.wait(ring);
        }
    }

    fn do_job(&self, job: Job) -> Result<(), StorageError> {
        let (maker, reused) = (&self.maker, matches!(job, Job::Reuse { .. }));
        let file_bytes = self.ring.lock().file_bytes;
        let made = match job {
            Job::Remove(file) => {
                self.remove(&file);
                return Ok(());
            }
            Job::Create { number, bytes } => {
                let create = || maker.create(number, bytes);
                let made = maker.disk.reserve().write(self.purpose_of_file(bytes), bytes, create);
                if self.stays_small(bytes, made.as_ref().err()) {
                    return Ok(());
                }
                made.map(|file| (file, bytes))
            }
            Job::Reuse { mut file, number } => match maker.reuse(&mut file, number) {
                Ok(()) => Ok((file, 0)),
                Err(error) => {
                    self.ring.lock().free.push_front(file);
                    Err(error)
                }
            },
        };
        match made {
            Ok((file, new_bytes)) => {
                self.change_shortages(|ring| {
                    ring.total_bytes += new_bytes;
                    self.note_total(ring);
                    ring.ready.push_back(file);
                    if ring.ready.len() >= self.options.reserve_files {
                        ring.shortages.enough_files();
                    }
                });
                self.ring_changed.notify_all();
                Ok(())
            }
            Err(error) => {
                let Some(shortage) = Shortage::of(&error) else { return Err(error) };
                if self.ring.lock().shortage().is_none() {
                    tracing::warn!(%error, "cannot create another log file");
                }
                self.change_shortages(|ring| ring.shortages.no_file(shortage, ring.closing));
                self.ring_changed.notify_all();
                let ring = self.ring.lock();
                // A released file needs no new space and a smaller one less, so check again at once.
                let helps = |file: &LogFile| file.bytes != file_bytes || Some(file.bytes) >= ring.need;
                let shrinks = self.largest_file.load(Ordering::Relaxed) < file_bytes;
                if (reused || !(shrinks || ring.free.iter().any(helps))) && !ring.done {
                    drop(self.ring_changed.wait_timeout(ring, self.options.retry));
                }
                Ok(())
            }
        }
    }

    /// Records the result of making the first file of a larger size: from then on all files have it, or stay small if
    /// the disk has no space.
    fn stays_small(&self, bytes: u64, error: Option<&StorageError>) -> bool {
        let mut ring = self.ring.lock();
        if bytes <= ring.file_bytes || !self.options.file_sizes().any(|size| size == bytes) {
            return false;
        }
        match error {
            None => ring.file_bytes = bytes,
            Some(error) if error.is_disk_full() && ring.wanted_bytes > ring.file_bytes => {
                ring.wanted_bytes = 0;
                return true;
            }
            Some(_) => {}
        }
        false
    }

    fn remove(&self, file: &LogFile) {
        if let Err(error) = self.maker.disk.remove(&file.path) {
            tracing::warn!(path = %file.path.display(), %error, "cannot remove an unused log file");
        }
        let mut ring = self.ring.lock();
        ring.total_bytes = ring.total_bytes.saturating_sub(file.bytes);
        self.note_total(&ring);
        drop(ring);
        self.check_drained();
    }

    fn change_shortages(&self, change: impl FnOnce(&mut Ring)) {
        let mut ring = self.ring.lock();
        let before = ring.shortage();
        change(&mut ring);
        self.note_stuck(&ring);
        let after = ring.shortage();
        drop(ring);
        if before != after {
            self.events.shortage(after);
        }
    }

    fn note_stuck(&self, ring: &Ring) {
        let is_stuck = ring.is_stuck();
        if self.stuck.swap(is_stuck, Ordering::SeqCst) != is_stuck {
            self.durable.wake_blocked();
        }
    }

    fn note_total(&self, ring: &Ring) {
        // Released files do not count: they are about to be reused or removed.
        let free: u64 = ring.free.iter().map(|file| file.bytes).sum();
        let over = ring.total_bytes - free > self.options.max_bytes();
        self.over_limit.store(over, Ordering::SeqCst);
    }
}
