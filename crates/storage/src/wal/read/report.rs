//! The result of reading the log: its end, an incomplete write there, and damage.

use std::ops::Range;
use std::path::PathBuf;

use posthouse_model::ids::Lsn;

use crate::error::StorageError;
use crate::segment::Location;

/// The result of reading the log.
#[derive(Clone, Debug, Default)]
pub struct ReplayReport {
    /// The position replay was asked to start from.
    pub start: Lsn,
    /// The position at which the log continues.
    pub end: Lsn,
    /// Records replayed.
    pub records: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Log files found.
    pub files: usize,
    /// The log had been closed.
    pub closed: bool,
    /// The incomplete write at the end that was truncated.
    pub torn: Option<TornTail>,
    /// The position from which no checkpoint reflects any record, if one was recorded.
    pub checkpointed: Option<Lsn>,
    /// Damaged parts.
    pub damage: Vec<Damage>,
    /// The blocks of segments to which the replayed batches refer, without their numbers of messages.
    pub blocks: Vec<Location>,
}

/// The place at which the log was truncated. Nothing after it was durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The file.
    pub path: PathBuf,
    /// Byte offset of the first batch removed.
    pub offset: u64,
    /// Its position.
    pub lsn: Lsn,
}

/// A range of the log that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file; for [`DamageKind::Missing`] the last one before the gap.
    pub path: PathBuf,
    /// Byte offset of the damage.
    pub offset: u64,
    /// Bytes concerned.
    pub bytes: u64,
    /// Positions lost.
    pub lsns: Range<Lsn>,
    /// The damaged part.
    pub kind: DamageKind,
    /// Where the bytes were copied to, when that was asked for and succeeded.
    pub copy: Option<PathBuf>,
}

/// A part of the log that can be damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageKind {
    /// Both copies of a file's header.
    FileHeader,
    /// A batch's header.
    BatchHeader,
    /// A record.
    Record,
    /// A record is intact and of a kind this version does not know.
    UnknownRecord,
    /// The positions are in no file.
    Missing,
}

impl DamageKind {
    /// Returns the damaged part in words.
    pub fn name(self) -> &'static str {
        match self {
            Self::FileHeader => "log file header",
            Self::BatchHeader => "log batch header",
            Self::Record => "log record",
            Self::UnknownRecord => "log record of unknown kind",
            Self::Missing => "missing log records",
        }
    }
}

impl Damage {
    /// Returns the error for the operator.
    pub(crate) fn error(&self) -> StorageError {
        StorageError::Corrupt {
            path: self.path.clone(),
            offset: self.offset,
            what: self.kind.name(),
            expected: format!("log positions {} to {}", self.lsns.start, self.lsns.end),
            got: format!("{} unreadable bytes", self.bytes),
        }
    }
}
