//! Reads the log at start: durable records in order. An incomplete write at the end is truncated; damage is reported
//! and copied aside, never silently dropped.
//!
//! Batches follow each other without a gap in positions. Where the next one is not readable, everything after it is
//! searched. A batch that continues at exactly the missing position is from a later run, which had truncated the log
//! here: nothing is missing. A batch written when positions past this one were durable proves damage. When there is
//! neither, this is an incomplete write at the end, and the log continues here in a new file.
//!
//! The [mark](crate::wal::mark) proves damage as a later batch does. A log that ends before its mark continues after a
//! gap, so that every start finds the loss until a checkpoint has passed it.

use std::io;
use std::ops::Range;
use std::path::Path;

use posthouse_model::ids::Lsn;

use crate::disk::{Access, Disk};
use crate::error::StorageError;
use crate::segment::SegmentStore;
use crate::wal::WalOptions;
use crate::wal::direct::Joined;
use crate::wal::files::log_file::{LogFile, LogFileFactory};
use crate::wal::files::ring::{Ring, Sealed};
use crate::wal::log_format::{
    BATCH_HEADER_BYTES, BatchHeader, FIRST_BATCH_AT, FLAG_CLOSED, LogRecord, RECORD_HEADER_BYTES,
    could_be_record, record_is_intact, record_length, was_batch,
};
use crate::wal::mark::{Mark, Marker};
use crate::wal::read::report::{Damage, DamageKind, ReplayReport, TornTail};
use crate::wal::read::scan::{Beyond, HeaderlessFile, Place, Source, Survey, Window, find_continuation};
use crate::wal::unproven::UnsyncedBatches;

/// Where damaged bytes are copied, within the log's directory.
const QUARANTINE: &str = "quarantine";

/// Receives the records.
pub(in crate::wal) type Replay<'a> = &'a mut dyn FnMut(Lsn, LogRecord<'_>) -> Result<(), StorageError>;

/// The state from which an opened log continues.
pub(in crate::wal) struct Recovered {
    /// The file to continue in, if no existing one is certain to be usable.
    pub(in crate::wal) starter: Option<LogFile>,
    pub(in crate::wal) report: ReplayReport,
    pub(in crate::wal) ring: Ring,
    pub(in crate::wal) marker: Marker,
    pub(in crate::wal) next_batch: u64,
}

/// Reads the log in `dir` without changing anything, from position `start` on; `replay` gets every record. For a
/// stopped broker's directory.
///
/// # Errors
/// Reading fails, a file has a newer format, or `replay` fails. Damage is in the report.
pub fn verify(
    disk: &dyn Disk,
    dir: &Path,
    start: Lsn,
    replay: &mut dyn FnMut(Lsn, LogRecord<'_>) -> Result<(), StorageError>,
) -> Result<ReplayReport, StorageError> {
    let survey = Survey::of(disk, dir, Access::Read)?;
    let mut recovery = Recovery::new(disk, dir, start, survey, replay)?;
    recovery.run()?;
    recovery.note_headless()?;
    Ok(recovery.report)
}

/// Reads the log, makes everything that was read durable, and sorts its files: those with records from `start` on stay,
/// others are free. The file to continue in is made before the replay, which may use the last space on the disk.
pub(in crate::wal) fn recover(
    maker: &LogFileFactory,
    options: &WalOptions,
    start: Lsn,
    replay: Replay<'_>,
) -> Result<Recovered, StorageError> {
    let (disk, dir) = (&*maker.disk, &*maker.dir);
    let survey = Survey::of(disk, dir, Access::ReadWrite)?;
    // A new file must not pass for the one that is missing.
    let marked = survey.mark.and_then(|mark| mark.file);
    let mut next_number = survey.next_number.max(marked.map_or(0, |(number, _)| number + 1));
    // A log that was busy keeps its file size.
    let is_found = |bytes: &u64| survey.sources.iter().any(|source| source.log_file.bytes == *bytes);
    let file_bytes = options.file_sizes().filter(is_found).last().unwrap_or(options.small_file_bytes);
    let unused = |source: &Source| source.untouched && source.log_file.bytes == file_bytes;
    let starter = if survey.sources.iter().any(unused) {
        None
    } else {
        next_number += 1;
        Some(maker.starter(next_number - 1, options.small_file_bytes)?)
    };
    let mut recovery = Recovery::new(disk, dir, start, survey, replay)?;
    recovery.quarantine = true;
    recovery.segments = options.direct.as_ref().map(|target| &*target.segments);
    recovery.run()?;
    recovery.unproven.make_durable(&recovery.sources, disk, dir)?;
    let marker = Marker::open(maker, options.marking, recovery.mark, recovery.report.end)?;
    recovery.note_headless()?;
    let mut ring = recovery.sort_files()?;
    ring.next_number = next_number;
    ring.file_bytes = file_bytes;
    Ok(Recovered { starter, ring, marker, next_batch: recovery.next_batch, report: recovery.report })
}

struct Recovery<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    start: Lsn,
    quarantine: bool,
    mark: Mark,
    /// The file that the mark names is gone or cut short.
    lacks_last_file: bool,
    sources: Vec<Source>,
    headless: Vec<HeaderlessFile>,
    /// The file being read, by its index.
    window: Option<(usize, Window)>,
    /// The parts of the batch that was read last, without its records.
    joined: Joined,
    /// Learns of the parts, before their records are replayed.
    segments: Option<&'a SegmentStore>,
    /// Per source: the position at its end.
    ends: Vec<Lsn>,
    /// The next batch's position, once one was read.
    expected: Option<Lsn>,
    next_batch: u64,
    unproven: UnsyncedBatches,
    replay: Replay<'a>,
    report: ReplayReport,
}

/// The bytes at a place where a batch is expected.
enum Found {
    Batch(BatchHeader),
    /// The header is valid, its records are not.
    Broken(BatchHeader),
    /// No batch, or the wrong one.
    Nothing,
}

impl<'a> Recovery<'a> {
    fn new(
        disk: &'a dyn Disk,
        dir: &'a Path,
        start: Lsn,
        survey: Survey,
        replay: Replay<'a>,
    ) -> Result<Self, StorageError> {
        let mark = survey.mark.unwrap_or_default();
        let files = survey.sources.len();
        let report = ReplayReport {
            start,
            end: start,
            files: files + survey.headless.len(),
            checkpointed: mark.checkpointed,
            ..ReplayReport::default()
        };
        Ok(Self {
            disk,
            dir,
            start,
            quarantine: false,
            mark,
            lacks_last_file: mark.file.map_or(Ok(false), |file| survey.lacks(file))?,
            sources: survey.sources,
            headless: survey.headless,
            window: None,
            joined: Joined::default(),
            segments: None,
            ends: vec![0; files],
            expected: None,
            next_batch: 0,
            unproven: UnsyncedBatches::default(),
            replay,
            report,
        })
    }

    fn run(&mut self) -> Result<(), StorageError> {
        // Files before the last one that starts at or before `start` are not needed.
        let skipped =
            self.sources.iter().rposition(|source| source.first.is_some_and(|first| first <= self.start));
        let mut place = Place { source: skipped.unwrap_or(0), offset: FIRST_BATCH_AT };
        let mut records = Vec::new();
        while place.source < self.sources.len() {
            let next = match self.read_batch(place, &mut records)? {
                Found::Batch(header) => {
                    self.report.closed = header.flags & FLAG_CLOSED != 0;
                    self.replay_batch(place, &header, &records)?;
                    self.passed(place, &header);
                    Some(Place { offset: place.offset + header.file_bytes(), ..place })
                }
                Found::Broken(header) => self.pass_broken(place, &header, &records)?,
                Found::Nothing => self.pass_hole(place)?,
            };
            let Some(next) = next else { break };
            place = next;
        }
        self.end_at(place);
        Ok(())
    }

    /// Sets the position at which the log continues, and reports what is missing after its last batch.
    fn end_at(&mut self, place: Place) {
        let found = self.position();
        self.report.end = self.mark.durable.max(found + u64::from(self.lacks_last_file));
        if found < self.report.end {
            let path =
                self.sources.get(place.source).map_or(self.dir, |source| &source.log_file.path).to_owned();
            let (offset, lsns) = (place.offset, found..self.report.end);
            self.report.closed = false;
            self.report_damage(Damage {
                path,
                offset,
                bytes: 0,
                lsns,
                kind: DamageKind::Missing,
                copy: None,
            });
        }
    }

    /// Returns the position below which nothing counts as an incomplete write. Before a gap nothing does, or later
    /// starts would read more than this one.
    fn marked(&self) -> Lsn {
        if self.lacks_last_file { Lsn::MAX } else { self.mark.durable }
    }

    /// Returns the position to continue from.
    fn position(&self) -> Lsn {
        self.expected.map_or(self.start, |expected| expected.max(self.start))
    }

    fn passed(&mut self, place: Place, header: &BatchHeader) {
        self.expected = Some(header.end());
        self.ends[place.source] = header.end();
        self.next_batch = header.number + 1;
        self.unproven.note(place, header, std::mem::take(&mut self.joined.parts));
    }

    fn read_batch(&mut self, place: Place, records: &mut Vec<u8>) -> Result<Found, StorageError> {
        let source = &self.sources[place.source].log_file;
        let kept = self.window.take().filter(|(index, _)| *index == place.source);
        let (_, window) = self.window.insert(kept.unwrap_or_else(|| (place.source, Window::of(source))));
        let Some(header) = window.batch_at(place.offset, source.header.salt)? else {
            return Ok(Found::Nothing);
        };
        let fits = self.expected.map_or(header.first <= self.start, |expected| header.first == expected);
        if !fits {
            return Ok(Found::Nothing);
        }
        records.clear();
        self.joined = Joined::default();
        if header.has_parts() && header.end() <= self.start {
            // The checkpoint has its records, so its parts may be deleted.
            return Ok(Found::Batch(header));
        }
        if !window.open_batch(place.offset, &header, self.disk)? {
            records.resize(header.length as usize, 0);
            return Ok(Found::Broken(header));
        }
        match window.take_joined() {
            Some(joined) => {
                self.joined = joined;
                std::mem::swap(records, &mut self.joined.records);
            }
            None => {
                let at = place.offset + BATCH_HEADER_BYTES as u64;
                records.extend_from_slice(window.records(at, header.length.into())?);
            }
        }
        Ok(if is_whole(records, &header) { Found::Batch(header) } else { Found::Broken(header) })
    }

    /// Replays the intact records of a batch and reports damage between them.
    fn replay_batch(
        &mut self,
        place: Place,
        header: &BatchHeader,
        records: &[u8],
    ) -> Result<(), StorageError> {
        self.report.blocks.extend(self.joined.parts.iter().map(|part| part.place.location(part.length, 0)));
        if let Some(segments) = self.segments {
            for (part, head) in self.joined.parts.iter().zip(&self.joined.heads) {
                segments.found_direct(part.place, head.as_deref(), header.end());
            }
        }
        let mut at = 0;
        while at < records.len() {
            let lsn = header.first + at as u64;
            let Some(record) = record_at(records, at, header) else {
                let bad = at;
                at = (at + 1..records.len())
                    .find(|&at| could_be_record(&records[at..]) && record_at(records, at, header).is_some())
                    .unwrap_or(records.len());
                self.damage_in_batch(place, header, bad..at, DamageKind::Record)?;
                continue;
            };
            if lsn >= self.start {
                match LogRecord::parse(record) {
                    Some(parsed) => {
                        (self.replay)(lsn, parsed)?;
                        self.report.records += 1;
                        self.report.bytes += record.len() as u64;
                    }
                    None => {
                        let range = at..at + record.len();
                        self.damage_in_batch(place, header, range, DamageKind::UnknownRecord)?;
                    }
                }
            }
            at += record.len();
        }
        Ok(())
    }

    fn damage_in_batch(
        &mut self,
        place: Place,
        header: &BatchHeader,
        range: Range<usize>,
        kind: DamageKind,
    ) -> Result<(), StorageError> {
        let lsns = header.first + range.start as u64..header.first + range.end as u64;
        if lsns.end <= self.start {
            return Ok(());
        }
        if let Some(part) = self.joined.broken_within(&range) {
            let (path, offset) = (part.place.path(self.dir), part.place.prefix_at.into());
            self.report_damage(Damage { path, offset, bytes: part.length.into(), lsns, kind, copy: None });
            return Ok(());
        }
        if header.has_parts() {
            return self.damage(place, header.file_bytes(), lsns, kind);
        }
        let place = Place { offset: place.offset + (BATCH_HEADER_BYTES + range.start) as u64, ..place };
        self.damage(place, range.len() as u64, lsns, kind)
    }

    /// A batch whose records are not all intact: damage when something durable follows, else torn.
    fn pass_broken(
        &mut self,
        place: Place,
        header: &BatchHeader,
        records: &[u8],
    ) -> Result<Option<Place>, StorageError> {
        let after = Place { offset: place.offset + header.file_bytes(), ..place };
        match find_continuation(&self.sources, after, header.first, true, self.marked())? {
            Beyond::Resumes(place) => Ok(Some(place)),
            Beyond::Nothing { .. } if header.first >= self.marked() => {
                self.expected = Some(header.first);
                self.cut(place, header.first);
                Ok(None)
            }
            Beyond::Gap(..) | Beyond::Nothing { .. } => {
                self.replay_batch(place, header, records)?;
                self.passed(place, header);
                Ok(Some(after))
            }
        }
    }

    fn pass_hole(&mut self, place: Place) -> Result<Option<Place>, StorageError> {
        let at = self.position();
        let mut from = place;
        if self.report.closed {
            // The log was closed here, so nothing follows in this file.
            from = Place { source: place.source + 1, offset: FIRST_BATCH_AT };
        }
        match find_continuation(&self.sources, from, at, self.expected.is_some(), self.marked())? {
            Beyond::Resumes(next) => {
                // The batches up to the start may have been in a released file; the log continues after them.
                self.expected = self.expected.map(|_| at);
                Ok(Some(next))
            }
            Beyond::Gap(next, first) => {
                let (place, kind) = self.find_damage(place, next, at)?;
                let rest = self.sources[place.source].log_file.bytes.saturating_sub(place.offset);
                let bytes = match kind {
                    _ if next.source == place.source => next.offset - place.offset,
                    DamageKind::Missing => 0,
                    // After a file's last batch there are bytes of an earlier use; copy only as many as may matter.
                    _ => rest.min(first - at + 65_536),
                };
                self.report.closed = false;
                self.damage(place, bytes, at..first, kind)?;
                self.expected = Some(first);
                Ok(Some(next))
            }
            Beyond::Nothing { leftovers } => {
                if leftovers {
                    self.report.closed = false;
                    self.cut(place, at);
                }
                Ok(None)
            }
        }
    }

    /// Finds the damage behind a gap between `place` and `next`: there, at the head of a later file, or in a missing
    /// file.
    fn find_damage(&self, place: Place, next: Place, at: Lsn) -> Result<(Place, DamageKind), StorageError> {
        let file = &self.sources[place.source].log_file;
        let bytes = Window::of(file).get(place.offset, BATCH_HEADER_BYTES as u64)?.to_vec();
        if next.source == place.source || was_batch(&bytes, file.header.salt, at) {
            return Ok((place, DamageKind::BatchHeader));
        }
        let later = (place.source + 1..=next.source)
            .map(|source| Place { source, offset: FIRST_BATCH_AT })
            .find(|&head| !self.sources[head.source].untouched && head != next);
        Ok(later.map_or((place, DamageKind::Missing), |head| (head, DamageKind::BatchHeader)))
    }

    fn cut(&mut self, place: Place, lsn: Lsn) {
        let path = self.sources[place.source].log_file.path.clone();
        tracing::info!(
            path = %path.display(), offset = place.offset, lsn,
            "truncated an incomplete write at the end of the log"
        );
        self.report.torn = Some(TornTail { path, offset: place.offset, lsn });
    }

    fn damage(
        &mut self,
        place: Place,
        bytes: u64,
        lsns: Range<Lsn>,
        kind: DamageKind,
    ) -> Result<(), StorageError> {
        let file = &self.sources[place.source].log_file;
        let mut damage =
            Damage { path: file.path.clone(), offset: place.offset, bytes, lsns, kind, copy: None };
        if self.quarantine && bytes > 0 {
            let to =
                self.dir.join(QUARANTINE).join(format!("{:016}-{}.part", file.header.number, place.offset));
            match copy_aside(self.disk, file, place.offset, bytes, &to) {
                Ok(()) => damage.copy = Some(to),
                // A full disk must not keep the broker from starting; the original bytes stay until the file is
                // released.
                Err(error) => {
                    tracing::warn!(%error, to = %to.display(), "cannot copy damaged bytes to quarantine")
                }
            }
        }
        self.report_damage(damage);
        Ok(())
    }

    fn report_damage(&mut self, damage: Damage) {
        tracing::error!(
            path = %damage.path.display(),
            offset = damage.offset,
            bytes = damage.bytes,
            from_lsn = damage.lsns.start,
            to_lsn = damage.lsns.end,
            what = damage.kind.name(),
            "the log is damaged"
        );
        self.report.damage.push(damage);
    }

    /// Reports files in use whose header is damaged.
    fn note_headless(&mut self) -> Result<(), StorageError> {
        for headless in &self.headless {
            if !headless.used {
                continue;
            }
            let at = self.report.end;
            let mut damage = Damage {
                path: headless.path.clone(),
                offset: 0,
                bytes: headless.bytes,
                lsns: at..at,
                kind: DamageKind::FileHeader,
                copy: None,
            };
            if self.quarantine {
                let dir = self.dir.join(QUARANTINE);
                let to = dir.join(format!("{:016}.log", headless.number));
                let moved = self
                    .disk
                    .create_dir_all(&dir)
                    .and_then(|()| self.disk.rename(&headless.path, &to))
                    .and_then(|()| self.disk.sync_dir(&dir))
                    .and_then(|()| self.disk.sync_dir(self.dir));
                moved.map_err(|error| StorageError::io("move aside", &headless.path, error))?;
                damage.copy = Some(to);
            }
            tracing::error!(path = %damage.path.display(), "header of a log file is damaged");
            self.report.damage.push(damage);
        }
        Ok(())
    }

    fn sort_files(&mut self) -> Result<Ring, StorageError> {
        let mut ring = Ring::default();
        // A file from which nothing was read ends where the next one that has records starts.
        let mut next_first = self.report.end;
        let mut kept = Vec::new();
        for (source, end) in std::mem::take(&mut self.sources).into_iter().zip(&self.ends).rev() {
            let end = if *end == 0 { next_first } else { *end };
            let first = source.first.unwrap_or(end);
            next_first = source.first.unwrap_or(next_first);
            ring.total_bytes += source.log_file.bytes;
            if source.untouched || end <= self.start || end <= first {
                ring.free.push_front(source.log_file);
            } else {
                kept.push(Sealed { file: source.log_file, first, end });
            }
        }
        ring.sealed.extend(kept.into_iter().rev());
        for headless in self.headless.iter().filter(|headless| !headless.used) {
            // It was being made when the broker stopped.
            self.disk
                .remove(&headless.path)
                .map_err(|error| StorageError::io("remove", &headless.path, error))?;
        }
        Ok(ring)
    }
}

/// Returns whether all records of a batch are intact.
pub(super) fn is_whole(records: &[u8], header: &BatchHeader) -> bool {
    let (mut at, mut count) = (0, 0);
    while let Some(record) = record_at(records, at, header) {
        at += record.len();
        count += 1;
    }
    at == records.len() && count == header.records
}

/// Returns the intact record that starts at `at`.
fn record_at<'r>(records: &'r [u8], at: usize, batch: &BatchHeader) -> Option<&'r [u8]> {
    let rest = records.get(at..).filter(|rest| rest.len() >= RECORD_HEADER_BYTES)?;
    let record = rest.get(..record_length(rest, 0))?;
    record_is_intact(record, batch.salt, batch.first + at as u64).then_some(record)
}

fn copy_aside(disk: &dyn Disk, file: &LogFile, offset: u64, bytes: u64, to: &Path) -> io::Result<()> {
    let dir = to.parent().unwrap_or(Path::new(""));
    disk.create_dir_all(dir)?;
    let copy = match disk.create(to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()), // by an earlier start
        other => other?,
    };
    let mut buffer = vec![0; bytes.min(1 << 20) as usize];
    let mut done = 0;
    while done < bytes {
        let run = (bytes - done).min(buffer.len() as u64) as usize;
        file.file.read_exact_at(&mut buffer[..run], offset + done)?;
        copy.write_all_at(&buffer[..run], done)?;
        done += run as u64;
    }
    copy.sync_data()?;
    disk.sync_dir(dir)
}
