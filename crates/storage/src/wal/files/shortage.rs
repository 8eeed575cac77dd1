//! Missing resources that the log waits for, and for how long.

use std::fmt;
use std::sync::atomic::Ordering;

use posthouse_model::ids::Lsn;

use crate::error::StorageError;
use crate::wal::Wal;

/// Failed attempts while the log is being closed, after which it drops records that are not durable.
const CLOSING_TRIES: u32 = 3;

/// A missing resource. The shortage may end by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Disk space, or the user's quota of it.
    Disk,
    /// File descriptors, of the process or of the machine.
    Files,
}

impl Shortage {
    /// Returns the resource whose lack caused an error; none when it has another cause.
    pub(in crate::wal) fn of(error: &StorageError) -> Option<Self> {
        match error {
            error if error.is_disk_full() => Some(Self::Disk),
            error if error.is_out_of_files() => Some(Self::Files),
            _ => None,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "the disk is full",
            Self::Files => "no more files can be opened",
        })
    }
}

impl Wal {
    /// Blocks until everything below `lsn` is durable, or until the log waits for a resource that a checkpoint may
    /// free.
    ///
    /// # Errors
    /// The log stopped before.
    pub fn sync_unless_stuck(&self, lsn: Lsn) -> Result<(), StorageError> {
        self.turn_until(lsn);
        let log = &self.inner;
        log.hurry();
        log.durable.wait(lsn, || log.stopped.load(Ordering::Acquire) || log.stuck.load(Ordering::SeqCst));
        if self.durable() < lsn { log.check_running() } else { Ok(()) }
    }
}

/// Resources that the log's two threads lack at the moment.
#[derive(Default)]
pub(in crate::wal) struct Shortages {
    /// The keeper, for another file.
    for_file: Option<Shortage>,
    /// The writer, for a batch in a file that has its space: copy-on-write file systems need more.
    for_write: bool,
    /// Failed attempts since the log is being closed.
    tries: u32,
}

impl Shortages {
    /// Returns the missing resource.
    pub(in crate::wal) fn now(&self) -> Option<Shortage> {
        if self.for_write { Some(Shortage::Disk) } else { self.for_file }
    }

    /// Returns whether they stop the writer thread, which may need another file.
    pub(in crate::wal) fn stop_writing(&self, needs_file: bool) -> bool {
        self.for_write || needs_file && self.for_file.is_some()
    }

    /// Records that a file could not be made.
    pub(in crate::wal) fn no_file(&mut self, shortage: Shortage, closing: bool) {
        self.for_file = Some(shortage);
        self.tries += u32::from(closing);
    }

    /// Records that enough files are made ahead.
    pub(in crate::wal) fn enough_files(&mut self) {
        self.for_file = None;
    }

    /// Records that a batch could not be written.
    pub(in crate::wal) fn no_write(&mut self, closing: bool) {
        self.for_write = true;
        self.tries += u32::from(closing);
    }

    /// Records that a batch was written.
    pub(in crate::wal) fn wrote(&mut self) {
        self.for_write = false;
    }

    /// While the log is being closed: an error when it has waited long enough.
    pub(in crate::wal) fn give_up(&self) -> Result<(), StorageError> {
        match self.now() {
            Some(shortage) if self.tries >= CLOSING_TRIES => {
                Err(StorageError::Stopped { reason: format!("{shortage} while closing") })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_some_time_after_closing_only() {
        let mut shortages = Shortages::default();
        for _ in 0..10 {
            shortages.no_file(Shortage::Files, false);
            shortages.no_write(false);
        }
        assert!(shortages.give_up().is_ok());
        assert_eq!(shortages.now(), Some(Shortage::Disk));
        shortages.wrote();
        assert_eq!(shortages.now(), Some(Shortage::Files));
        shortages.no_file(Shortage::Files, true);
        shortages.no_file(Shortage::Files, true);
        assert!(shortages.give_up().is_ok());
        shortages.no_file(Shortage::Files, true);
        let error = shortages.give_up().unwrap_err().to_string();
        assert_eq!(error, "storage has stopped: no more files can be opened while closing");
        shortages.enough_files();
        assert!(shortages.give_up().is_ok() && shortages.now().is_none());
    }
}
