//! Direct blocks: large packs that the [log](crate::wal) writes into a durable file instead of into its own.
//!
//! Such a block is an ordinary one, after a prefix that only the log reads. When its stream later writes the same
//! block, it gets this one, so the packs reach the disk once. That also holds after a crash, when the disk may have no
//! room for copies. A block that no stream takes dies when the log releases it. Until then its file counts as open, and
//! is neither rewritten nor deleted.
//!
//! ```text
//! | magic "PHLG" | salt of the log file u64 | block of version 4, with a summary of 17 bytes |
//! ```
//!
//! The salt keeps a torn batch of the log from becoming whole when a later process writes the same packs to the same
//! place, as a follower may.

use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::Records;
use posthouse_queue::stream::filter;

use super::appender::OpenFile;
use super::block_format::{BLOCK_HEADER, BlockHeader, FILE_HEADER, Owner};
use super::{BlockIn, Class, Location, SegmentId, SegmentStore, file_name};
use crate::corrupt::io;
use crate::disk::{Access, Disk, DiskFile, PACE_BYTES};
use crate::error::StorageError;

const MAGIC: [u8; 4] = *b"PHLG";
const PREFIX_BYTES: usize = 12;

/// Part of the format. Streams that are declared with another size of filter write their own blocks.
const FILTER_BYTES: u8 = 16;
const _: () = assert!(FILTER_BYTES == filter::DEFAULT_BYTES);

/// What precedes the records: the prefix, the block's header, and the summary with its flags and its checksum.
const HEAD_BYTES: usize = PREFIX_BYTES + BLOCK_HEADER + 1 + FILTER_BYTES as usize + 4;

/// Messages that enter one stream together, in packs.
#[derive(Clone, Copy)]
pub(crate) struct Packs<'a> {
    pub(crate) queue: QueueId,
    pub(crate) first_seq: Seq,
    pub(crate) count: u32,
    pub(crate) records: &'a [u8],
}

impl Packs<'_> {
    fn usual_head(&self) -> Vec<u8> {
        self.head(&filter::summarize_records(Records::new(self.records), FILTER_BYTES))
    }

    /// Returns what precedes the records in their block.
    fn head(&self, summary: &[u8]) -> Vec<u8> {
        let header = BlockHeader {
            owner: Owner::Queue(self.queue.without_backlog(), self.first_seq),
            count: self.count,
            length: self.records.len() as u32, // a record of the log is below 4 GiB
            crc: crc32c::crc32c(self.records),
            summary: summary.len() as u16,
            has_packs: true,
        };
        header.with_summary(summary)
    }
}

/// Where a direct block is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DirectPlace {
    pub(crate) file: SegmentId,
    pub(crate) prefix_at: u32,
}

/// A block that only the log refers to so far.
struct Untaken {
    location: Location,
    head: Vec<u8>,
    /// Counts from 1 among those that this process has written; 0 for one that a start has found.
    number: u64,
    /// Whether it counts as live. One that a start has found may be dead, or named by the checkpoint too.
    is_counted: bool,
}

impl Untaken {
    fn count(&mut self, store: &SegmentStore) {
        if !std::mem::replace(&mut self.is_counted, true) {
            store.files.lock().add(&self.location);
        }
    }

    fn release(self, store: &SegmentStore) {
        if self.is_counted {
            store.release(&self.location);
        }
    }
}

/// The direct blocks of a store.
#[derive(Default)]
pub(super) struct Direct {
    /// The file that is appended to, and its end.
    current: Option<(OpenFile, u32)>,
    /// The files that the log needs, each until it is released up to this position.
    held: BTreeMap<SegmentId, Lsn>,
    untaken: HashMap<(QueueId, Seq), Untaken>,
    /// The position up to which the log refers to a damaged file, until it is released.
    damaged_end: Option<Lsn>,
    unsynced: Vec<OpenFile>,
    written_blocks: u64,
    synced_blocks: u64,
}

impl Direct {
    fn synced(&self, queue: QueueId, first_seq: Seq) -> Option<&Untaken> {
        self.untaken.get(&(queue, first_seq)).filter(|found| found.number <= self.synced_blocks)
    }

    /// Appends no more to these files, and releases their blocks that no stream has taken.
    fn leave(&mut self, store: &SegmentStore, is_left: impl Fn(SegmentId) -> bool) {
        self.current.take_if(|((file, _), _)| is_left(*file));
        for (_, untaken) in self.untaken.extract_if(|_, untaken| is_left(untaken.location.file)) {
            untaken.release(store);
        }
    }

    fn untaken_bytes(&self) -> u64 {
        self.untaken.values().filter(|it| it.is_counted).map(|it| u64::from(it.location.len)).sum()
    }

    fn insert(&mut self, store: &SegmentStore, key: (QueueId, Seq), untaken: Untaken) {
        // A new leader has replaced the entry of the earlier one.
        if let Some(replaced) = self.untaken.insert(key, untaken) {
            replaced.release(store);
        }
    }
}

impl SegmentStore {
    /// Returns whether the log may write direct blocks now. Sealed blocks would have to be checked by their keys.
    pub(crate) fn takes_direct_blocks(&self) -> bool {
        self.disk.keys().is_none() && !self.disk.reserve().is_short() && !self.has_stopped()
    }

    /// Writes packs of the log's batch that ends at `end`. They are durable after [`Self::sync_direct`].
    ///
    /// # Errors
    /// When a write fails. The store stays usable.
    pub(crate) fn write_direct(
        &self,
        packs: Packs<'_>,
        salt: u64,
        end: Lsn,
    ) -> Result<DirectPlace, StorageError> {
        let head = packs.usual_head();
        let bytes = u32::try_from(HEAD_BYTES + packs.records.len()).unwrap_or(u32::MAX);
        let mut locked = self.direct.lock();
        let direct = &mut *locked;
        direct.current.take_if(|(_, at)| at.saturating_add(bytes) > self.file_bytes);
        let ((id, file), at) = match &mut direct.current {
            Some(current) => current,
            none => none.insert((self.create_for_log(&mut direct.held, end)?, FILE_HEADER as u32)),
        };
        let (id, file, prefix_at, prefix) = (*id, Arc::clone(file), *at, prefix(salt));
        let mut slices = [&prefix[..], &head, packs.records].map(IoSlice::new);
        // After an error the file's end is unchanged, so the next write overwrites this one.
        let written = file.write_at(&mut slices, prefix_at.into());
        written
            .map_err(|error| StorageError::io_at("write", &self.durable_path(id), prefix_at.into(), error))?;
        *at += bytes;
        if direct.unsynced.last().is_none_or(|(last, _)| *last != id) {
            direct.unsynced.push((id, Arc::clone(&file)));
        }
        direct.held.insert(id, end);
        let place = DirectPlace { file: id, prefix_at };
        let location = place.location(packs.records.len() as u32, packs.count);
        self.files.lock().add(&location);
        self.written_bytes.fetch_add(bytes.into(), Ordering::Relaxed);
        direct.written_blocks += 1;
        let untaken = Untaken { location, head, number: direct.written_blocks, is_counted: true };
        direct.insert(self, (packs.queue, packs.first_seq), untaken);
        drop(locked);
        // Otherwise the disk would be idle until the next sync begins.
        let [from, to] =
            [0, bytes].map(|more| (u64::from(prefix_at) + u64::from(more)) / PACE_BYTES * PACE_BYTES);
        if from < to {
            file.begin_writeback(from..to);
        }
        Ok(place)
    }

    /// The directory is synced here, where the log can still do without the file if it lacks a descriptor.
    fn create_for_log(
        &self,
        held: &mut BTreeMap<SegmentId, Lsn>,
        end: Lsn,
    ) -> Result<OpenFile, StorageError> {
        let (id, file, _) = self.create_file(Class::Durable)?;
        held.insert(id, end);
        let synced = self.sync_files(Vec::new(), true);
        if synced.as_ref().is_err_and(|error| !error.is_out_of_files()) {
            self.stopped.store(true, Ordering::Release);
        }
        synced.map(|()| (id, file))
    }

    /// Returns when every direct block written before is on disk. Only one thread may call it at a time.
    ///
    /// # Errors
    /// When a sync fails, after which the log must stop.
    pub(crate) fn sync_direct(&self) -> Result<(), StorageError> {
        let (files, written_blocks) = {
            let mut direct = self.direct.lock();
            (std::mem::take(&mut direct.unsynced), direct.written_blocks)
        };
        for (id, file) in files {
            let path = self.durable_path(id);
            file.sync_data().map_err(io("sync", &path))?;
            file.check_place(&path).map_err(io("sync", &path))?;
        }
        self.direct.lock().synced_blocks = written_blocks;
        Ok(())
    }

    /// Returns whether the log has made a block durable that begins with this message of a stream.
    pub(crate) fn has_direct(&self, queue: QueueId, first_seq: Seq) -> bool {
        self.direct.lock().synced(queue, first_seq).is_some()
    }

    /// Hands the block over to the caller, if the log has written this very one. A block that asks for no summary may
    /// get the usual one.
    pub(super) fn take_direct(&self, block: &BlockIn) -> Option<Location> {
        let BlockIn { queue, first_seq, ref chunk, ref summary } = *block;
        let packs = Packs { queue, first_seq, count: chunk.messages(), records: chunk.bytes() };
        let head = if summary.is_empty() { packs.usual_head() } else { packs.head(summary) };
        let mut direct = self.direct.lock();
        direct.synced(queue, first_seq).filter(|found| found.head == head)?;
        let mut found = direct.untaken.remove(&(queue, first_seq))?;
        found.count(self);
        Some(found.location)
    }

    /// Counts a block as live whose messages a start has recovered from the log.
    pub(crate) fn need_direct(&self, queue: QueueId, first_seq: Seq) {
        if let Some(found) = self.direct.lock().untaken.get_mut(&(queue, first_seq)) {
            found.count(self);
        }
    }

    /// Gives out no more direct blocks of a damaged file.
    pub(super) fn leave_direct(&self, file: SegmentId) {
        let mut direct = self.direct.lock();
        direct.leave(self, |other| other == file);
        direct.damaged_end = direct.damaged_end.max(direct.held.get(&file).copied());
    }

    /// Returns the position up to which the log refers to a damaged file. A repair replaces only the streams' blocks,
    /// so the log must be released up to there before a start or a follower reads it.
    pub fn damaged_log_end(&self) -> Option<Lsn> {
        self.direct.lock().damaged_end
    }

    /// Returns the bytes of the blocks that count as live only because the log has written them.
    pub fn untaken_bytes(&self) -> u64 {
        self.direct.lock().untaken_bytes()
    }

    /// Notes a block to which a start has found a reference in a batch that ends at `end`. Its file stays until the log
    /// is released up to there. `head` is from [`DirectPlace::read`].
    pub(crate) fn found_direct(&self, place: DirectPlace, head: Option<&[u8]>, end: Lsn) {
        let mut direct = self.direct.lock();
        // The number of a lost file may have been given to a new one.
        if place.file >= self.first_new || !self.files.lock().reopen(place.file) {
            return;
        }
        direct.held.insert(place.file, end);
        if let Some(head) = head
            && let Ok(header) = BlockHeader::decode(head, Path::new(""), 0)
            && let Owner::Queue(queue, first_seq) = header.owner
            && let location = place.location(header.length, header.count)
            // With a damaged file header, only the log can still read the block.
            && self.file_of(&location).is_ok()
        {
            let untaken = Untaken { location, head: head.into(), number: 0, is_counted: false };
            direct.insert(self, (queue, first_seq), untaken);
        }
    }

    /// Returns whether the log holds blocks that no stream has taken, or files that would be deleted or rewritten.
    pub(crate) fn log_holds_waste(&self) -> bool {
        let (direct, files) = (self.direct.lock(), self.files.lock());
        direct.untaken_bytes() > 0
            || direct.held.keys().any(|file| files.is_wasteful(*file, super::Thrift::Idle))
    }

    /// Closes the files that the log needs only below a position. Returns those that are dead now.
    pub(crate) fn release_direct(&self, below: Lsn) -> Vec<SegmentId> {
        let mut direct = self.direct.lock();
        let mut released: Vec<_> =
            direct.held.extract_if(.., |_, end| *end <= below).map(|(id, _)| id).collect();
        direct.leave(self, |file| released.binary_search(&file).is_ok());
        direct.damaged_end.take_if(|end| *end <= below);
        let mut files = self.files.lock();
        released.retain(|file| files.close(*file) && files.is_retired(*file));
        released
    }

    /// Returns the live bytes of durable files, without the blocks that only the log refers to.
    #[cfg(test)]
    pub(crate) fn live_bytes_of_queues(&self) -> u64 {
        let direct = self.direct.lock();
        self.usage(Class::Durable).live_bytes - direct.untaken_bytes()
    }

    /// Returns false if a file is known to have no direct blocks.
    pub(super) fn may_be_direct(&self, file: SegmentId) -> bool {
        let mut magic = [0; 4];
        let opened = self.disk.open(&self.durable_path(file), Access::Read);
        match opened.and_then(|file| file.read_at(&mut magic, FILE_HEADER as u64)) {
            Ok(read) => read == magic.len() && !BlockHeader::has_magic(&magic),
            Err(_) => true,
        }
    }
}

fn prefix(salt: u64) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..MAGIC.len()].copy_from_slice(&MAGIC);
    prefix[MAGIC.len()..].copy_from_slice(&salt.to_le_bytes());
    prefix
}

impl DirectPlace {
    /// Returns the location of a block with so many bytes of records, and so many messages.
    pub(crate) fn location(&self, length: u32, records: u32) -> Location {
        let (offset, len) =
            (self.prefix_at + PREFIX_BYTES as u32, length + (HEAD_BYTES - PREFIX_BYTES) as u32);
        Location { file: self.file, class: Class::Durable, shared: false, offset, len, records }
    }

    /// Returns the bytes of the file that were written for a block with so many bytes of records.
    pub(crate) fn extent(&self, length: u32) -> Range<u64> {
        // The first block comes with the file's header.
        let start = if self.prefix_at == FILE_HEADER as u32 { 0 } else { self.prefix_at.into() };
        start..u64::from(self.prefix_at) + HEAD_BYTES as u64 + u64::from(length)
    }

    /// Returns the path of the block's file, given the directory of the log.
    pub(crate) fn path(&self, log_dir: &Path) -> PathBuf {
        log_dir.with_file_name("segments").join(file_name(self.file))
    }

    /// Opens the block's file; `None` if that is missing.
    pub(crate) fn open(
        &self,
        disk: &dyn Disk,
        log_dir: &Path,
        access: Access,
    ) -> Result<Option<Arc<dyn DiskFile>>, StorageError> {
        let path = self.path(log_dir);
        match disk.open(&path, access) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(io("open", &path)),
        }
    }

    /// Reads the block's records, if a batch with this salt has written them. If the block is intact, returns its bytes
    /// before them.
    pub(crate) fn read(
        &self,
        file: &dyn DiskFile,
        salt: u64,
        records: &mut [u8],
    ) -> std::io::Result<Option<Vec<u8>>> {
        let mut before = [0; HEAD_BYTES];
        file.read_at(&mut before, self.prefix_at.into())?;
        let Some(head) = before.strip_prefix(&prefix(salt)) else { return Ok(None) };
        let is_whole = file.read_at(records, u64::from(self.prefix_at) + HEAD_BYTES as u64)? == records.len();
        let header = BlockHeader::decode(head, Path::new(""), 0);
        Ok((is_whole && header.is_ok_and(|it| it.crc == crc32c::crc32c(records))).then(|| head.to_vec()))
    }
}
