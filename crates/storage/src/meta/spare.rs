//! `meta.spare`, in which a node of a cluster has its metadata a second time: all entries as redb stores them, and then
//! the changes of each commit. No other node has its votes, or the definitions that are its own. Little-endian:
//!
//! ```text
//! file:   header, in 512 bytes | frame ... | zeroes
//! header: magic "PHMS" | crc32c of the other 12 bytes u32 | offset up to which frames were on disk u64 |
//! frame:  length of the changes u64 | crc32c of length and changes u32 | change ... |
//! change: table u8 | key length u32 | key | value length u32, or all ones for a deletion | value |
//! ```
//!
//! A commit gets here after redb has it, and before anybody learns of it. The offset is written after that sync, so an
//! incomplete frame below it is damage. The file is replaced at each start, and when its zeroes are used up.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};

use super::redb_store::directory_of;
use super::{MetaOp, MetaTable};
use crate::disk::real::private;
use crate::fields::{crc_around, put, seal, u32_at, u64_at};
use crate::reserve::write_small;

/// The key of the entry in the table `system` that counts commits, as text. It tells which file is the newer one.
pub(super) const COMMITS_KEY: &[u8] = b"commits";

const MAGIC: [u8; 4] = *b"PHMS";
const HEADER: usize = 16;
const CRC_AT: usize = 4;
const FIRST_FRAME_AT: u64 = 512;
const FRAME_HEADER: usize = 12;
const DELETION: u32 = u32::MAX;
/// A new file has room for as many bytes of changes as its entries have, and for these.
const ROOM: u64 = 256 << 10;
/// How soon a spare that could not be written is tried again.
const RETRY: Duration = Duration::from_secs(10);

/// All entries of a store, as its file has them.
pub(super) type Entries = BTreeMap<(MetaTable, Bytes), Bytes>;

/// Returns how many commits these entries count.
pub(super) fn commits_of(entries: &Entries) -> u64 {
    let value = entries.get(&(MetaTable::System, Bytes::from_static(COMMITS_KEY)));
    value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}

/// Returns the spare of a store's file.
pub(super) fn path_of(store: &Path) -> PathBuf {
    store.with_extension("spare")
}

/// The changes of one commit.
pub(super) struct Frame(Vec<u8>);

impl Default for Frame {
    fn default() -> Self {
        Self(vec![0; FRAME_HEADER])
    }
}

impl Frame {
    /// redb limits keys and values to 3 GiB.
    pub(super) fn push(&mut self, table: MetaTable, key: &[u8], value: Option<&[u8]>) {
        self.0.put_u8(table as u8);
        self.0.put_u32_le(key.len() as u32);
        self.0.put_slice(key);
        self.0.put_u32_le(value.map_or(DELETION, |value| value.len() as u32));
        self.0.put_slice(value.unwrap_or_default());
    }

    fn finish(mut self) -> Vec<u8> {
        let length = (self.0.len() - FRAME_HEADER) as u64;
        put(&mut self.0, 0, length.to_le_bytes());
        seal(&mut self.0, 8);
        self.0
    }
}

/// The spare of an open store. One that cannot be written is removed, so that it never lacks a commit.
pub(super) struct Spare {
    path: PathBuf,
    /// Open, so that the removal needs no file descriptor.
    dir: File,
    /// `None` while there is no spare.
    open: Option<Open>,
    commits: u64,
    tried_at: Instant,
}

struct Open {
    file: File,
    end: u64,
    bytes: u64,
}

impl Spare {
    /// Gives the store in this file a spare with these entries.
    pub(super) fn begin(store: &Path, entries: &Entries) -> io::Result<Self> {
        let (path, dir) = (path_of(store), File::open(directory_of(store))?);
        let mut spare = Self { path, dir, open: None, commits: 0, tried_at: Instant::now() };
        spare.replace(entries).map(|()| spare)
    }

    /// Returns the change that counts the next commit.
    pub(super) fn count_commit(&mut self) -> MetaOp {
        self.commits += 1;
        let (key, value) = (COMMITS_KEY.to_vec(), self.commits.to_string().into_bytes());
        MetaOp::Put { table: MetaTable::System, key, value }
    }

    /// Adds a commit, durably. An error means that the spare could not even be removed.
    pub(super) fn append(&mut self, frame: Frame) -> io::Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        match open.append(&frame.finish()) {
            Ok(()) if open.end < open.bytes => Ok(()),
            // Not from redb, which would not notice damage.
            appended => match appended.and_then(|()| read(&self.path)) {
                Ok(entries) => self.replace(&entries),
                Err(error) => self.give_up(&error),
            },
        }
    }

    /// Whether there is no spare, and it is time for another attempt.
    pub(super) fn take_retry(&mut self) -> bool {
        let is_due = self.open.is_none() && self.tried_at.elapsed() > RETRY;
        if is_due {
            self.tried_at = Instant::now();
        }
        is_due
    }

    /// Replaces the file, durably. An error means that the spare could not even be removed.
    pub(super) fn replace(&mut self, entries: &Entries) -> io::Result<()> {
        self.commits = commits_of(entries);
        let next = self.path.with_extension("spare.new");
        let create = || Open::create(&next, entries);
        // The reserve only lends the space, which the present file gives back.
        let created = if self.path.exists() { write_small(directory_of(&next), create) } else { create() };
        match created.and_then(|open| fs::rename(&next, &self.path).map(|()| open)) {
            Ok(open) => {
                self.open = Some(open);
                self.dir.sync_all()
            }
            Err(error) => {
                // The next attempt overwrites it otherwise.
                let _ = fs::remove_file(next);
                self.give_up(&error)
            }
        }
    }

    /// Removes the file, durably.
    pub(super) fn remove(&mut self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
        (self.open, self.tried_at) = (None, Instant::now());
        self.dir.sync_all()
    }

    fn give_up(&mut self, error: &io::Error) -> io::Result<()> {
        tracing::warn!(path = %self.path.display(), %error, "the definitions have no spare copy for now");
        self.remove()
    }
}

impl Open {
    fn create(path: &Path, entries: &Entries) -> io::Result<Self> {
        let mut frame = Frame::default();
        entries.iter().for_each(|((table, key), value)| frame.push(*table, key, Some(value)));
        let (frame, mut file) = (frame.finish(), private().create(true).truncate(true).open(path)?);
        let end = FIRST_FRAME_AT + frame.len() as u64;
        file.write_all(&header(end))?;
        file.write_all(&[0; FIRST_FRAME_AT as usize - HEADER])?;
        file.write_all(&frame)?;
        // As in the log, a sync is faster if the file does not grow.
        let room = io::copy(&mut io::repeat(0).take(end + ROOM), &mut file)?;
        file.sync_data()?;
        Ok(Self { file, end, bytes: end + room })
    }

    fn append(&mut self, frame: &[u8]) -> io::Result<()> {
        self.file.write_all_at(frame, self.end)?;
        self.file.sync_data()?;
        self.end += frame.len() as u64;
        self.file.write_all_at(&header(self.end), 0)
    }
}

fn header(end: u64) -> [u8; HEADER] {
    let mut bytes = [0; HEADER];
    put(&mut bytes, 0, MAGIC);
    put(&mut bytes, 8, end.to_le_bytes());
    seal(&mut bytes, CRC_AT);
    bytes
}

/// Reads a spare. Damage is an error of the kind `InvalidData`.
pub(super) fn read(path: &Path) -> io::Result<Entries> {
    parse(BufReader::new(File::open(path)?))
}

fn parse(mut input: impl Read) -> io::Result<Entries> {
    let damaged = |at| io::Error::new(ErrorKind::InvalidData, format!("the file is damaged at offset {at}"));
    let mut fill =
        |into: &mut Vec<u8>, bytes| (&mut input).take(bytes).read_to_end(into).map(|got| got as u64 == bytes);
    let mut head = Vec::new();
    if !fill(&mut head, FIRST_FRAME_AT)? || !head.starts_with(&MAGIC) {
        return Err(damaged(0));
    }
    if !head.starts_with(&header(u64_at(&head, 8))) {
        // A power cut may have torn the write of the offset. That is no damage, but leaves no spare to rely on.
        return Err(ErrorKind::NotFound.into());
    }
    let (mut entries, mut at) = (Entries::new(), FIRST_FRAME_AT);
    loop {
        let mut frame = Vec::new();
        let length = fill(&mut frame, FRAME_HEADER as u64)?.then(|| u64_at(&frame, 0));
        let is_whole = length.map_or(Ok(false), |length| fill(&mut frame, length))?;
        if !is_whole || u32_at(&frame, 8) != crc_around(&frame, 8) {
            return if at < u64_at(&head, 8) { Err(damaged(at)) } else { Ok(entries) };
        }
        let frame = Bytes::from(frame);
        apply(frame.slice(FRAME_HEADER..), &mut entries).ok_or_else(|| damaged(at))?;
        at += frame.len() as u64;
    }
}

fn apply(mut changes: Bytes, entries: &mut Entries) -> Option<()> {
    let field = |changes: &mut Bytes| match changes.try_get_u32_le().ok()? {
        DELETION => Some(None),
        length => (length as usize <= changes.len()).then(|| Some(changes.split_to(length as usize))),
    };
    while let Ok(table) = changes.try_get_u8() {
        let key = (*MetaTable::ALL.get(usize::from(table))?, field(&mut changes)??);
        match field(&mut changes)? {
            Some(value) => entries.insert(key, value),
            None => entries.remove(&key),
        };
    }
    Some(())
}

/// Reads the input as the frames of a file, and as the changes of a frame.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    drop(parse(&[&header(0)[..], &[0; FIRST_FRAME_AT as usize - HEADER], input].concat()[..]));
    std::hint::black_box(apply(Bytes::copy_from_slice(input), &mut Entries::new()));
}
