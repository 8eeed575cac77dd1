//! Appending blocks to a file that is being written.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::block_format::{self, BLOCK_HEADER, BlockHeader, CONTEXT_BYTES, FILE_HEADER, Owner};
use super::reader::SegmentFile;
use super::sharing::Shared;
use super::{BlockIn, Class, Location, MAX_BLOCK_BYTES, SegmentId, SegmentStore};
use crate::corrupt::io;
use crate::disk::DiskFile;
use crate::error::StorageError;
use crate::keys::{Key, KeyId, Keyring};
use crate::reserve::Purpose;

/// Blocks per write call: each gives two slices, and the kernel takes 1,024.
const BLOCKS_PER_WRITE: usize = 256;

/// Durable blocks that are not paced are handed to the disk in steps of this size. If all waited for the checkpoint's
/// sync, that would keep the disk from the log, and so delay confirms, for a tenth of a second.
const WRITEBACK_BYTES: u32 = 2 << 20;

pub(super) type OpenFile = (SegmentId, Arc<dyn DiskFile>);

struct Current {
    id: SegmentId,
    file: Arc<dyn DiskFile>,
    key: Option<Arc<Key>>,
    end: u32,
    /// The bytes below were synced or handed to the disk.
    handed: u32,
}

impl Current {
    /// Hands the bytes below `to` to the disk, each only once: the system may drop those that it has written already.
    fn begin_writeback(&mut self, to: u32) {
        if self.handed < to {
            self.file.begin_writeback(self.handed.into()..to.into());
            self.handed = to;
        }
    }

    fn key_id(&self) -> Option<KeyId> {
        self.key.as_deref().map(Key::id)
    }

    /// Returns the bytes that a block takes in this file.
    fn stored_bytes(&self, block: &BlockIn) -> u32 {
        block_bytes(block).saturating_add(block_format::sealing_bytes(self.key_id()))
    }
}

pub(super) struct Appender {
    class: Class,
    pub(super) shared: Shared,
    /// That of the present write.
    pub(super) purpose: Purpose,
    current: Option<Current>,
    dirty: Vec<OpenFile>,
    dirty_bytes: u64,
    new_entries: bool,
}

impl Appender {
    pub(super) fn new(class: Class) -> Self {
        Self {
            class,
            purpose: Purpose::Growth,
            shared: Shared::default(),
            current: None,
            dirty: Vec::new(),
            dirty_bytes: 0,
            new_entries: false,
        }
    }

    /// Durable files written, and whether any was created, since the last call.
    pub(super) fn take_dirty(&mut self) -> (Vec<OpenFile>, bool) {
        self.dirty_bytes = 0;
        if let Some(current) = &mut self.current {
            current.handed = current.end;
        }
        (std::mem::take(&mut self.dirty), std::mem::take(&mut self.new_entries))
    }

    /// The file that is being appended to.
    pub(super) fn current_id(&self) -> Option<SegmentId> {
        self.current.as_ref().map(|current| current.id)
    }

    /// Durable files written since they were last taken to be synced.
    pub(super) fn unsynced_files(&self) -> usize {
        self.dirty.len()
    }

    /// The bytes of blocks that were written to those files meanwhile.
    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    /// Marks the directory as not synced again, after a sync that failed.
    pub(super) fn entries_not_synced(&mut self) {
        self.new_entries = true;
    }

    /// Appends the blocks; after an error, `placed` has those that were written.
    pub(super) fn append(
        &mut self,
        store: &SegmentStore,
        mut blocks: &[&BlockIn],
        placed: &mut Vec<Location>,
    ) -> Result<(), StorageError> {
        for block in blocks {
            check_size(block)?;
        }
        let reserve = store.disk.reserve();
        while let Some(first) = blocks.first() {
            if self
                .current
                .as_ref()
                .is_some_and(|c| c.end.saturating_add(c.stored_bytes(first)) > store.file_bytes)
            {
                self.close(store);
            }
            let mut current = match self.current.take() {
                Some(current) => current,
                None => reserve.write(self.purpose, 0, || self.create(store))?,
            };
            let (now, later) = blocks.split_at(count_fitting(&current, blocks, store.file_bytes));
            let bytes = now.iter().map(|block| u64::from(block_bytes(block))).sum();
            let written =
                reserve.write(self.purpose, bytes, || write_blocks(store, self.class, &mut current, now));
            if self.class == Class::Durable {
                self.dirty_bytes += bytes;
                if self.dirty.last().is_none_or(|(id, _)| *id != current.id) {
                    self.dirty.push((current.id, Arc::clone(&current.file)));
                }
                current.begin_writeback(current.end - current.end % WRITEBACK_BYTES);
            }
            self.current = Some(current);
            let written = written?;
            let mut files = store.files.lock();
            for location in written {
                files.add(&location);
                placed.push(location);
            }
            blocks = later;
        }
        Ok(())
    }

    fn create(&mut self, store: &SegmentStore) -> Result<Current, StorageError> {
        let (id, file, key) = store.create_file(self.class)?;
        self.new_entries = true;
        Ok(Current { id, file, key, end: FILE_HEADER as u32, handed: 0 })
    }

    /// Lets the next block begin a new file, if this is the current one.
    pub(super) fn leave(&mut self, store: &SegmentStore, file: SegmentId) {
        if self.current.as_ref().is_some_and(|current| current.id == file) {
            self.close(store);
        }
    }

    /// Lets the next block begin a new file, unless the current one has this key.
    pub(super) fn change_key(&mut self, store: &SegmentStore, key: KeyId) {
        if self.current.as_ref().is_some_and(|current| current.key_id() != Some(key)) {
            self.close(store);
        }
    }

    pub(super) fn close(&mut self, store: &SegmentStore) {
        if let Some(mut current) = self.current.take() {
            if self.class == Class::Durable {
                current.begin_writeback(current.end);
            }
            let dead = store.files.lock().close(current.id);
            if dead && self.class == Class::Transient {
                store.delete_transient(current.id);
            }
        }
    }
}

/// A new file, with the key that its blocks are to be sealed with.
type NewFile = (SegmentId, Arc<dyn DiskFile>, Option<Arc<Key>>);

impl SegmentStore {
    /// Makes a file with its header. Its name is not durable yet.
    pub(super) fn create_file(&self, class: Class) -> Result<NewFile, StorageError> {
        let id = SegmentId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let path = self.dirs[class as usize].join(super::file_name(id));
        let file = self.disk.create(&path).map_err(io("create", &path))?;
        let key = self.disk.keys().map(Keyring::newest);
        let key_id = key.as_deref().map(Key::id);
        let header = block_format::file_header(id, class, key_id);
        if let Err(error) = file.write_all_at(&header, 0) {
            // Nothing refers to the file; if it cannot be removed, the next start deletes it.
            let _ = self.disk.remove(&path);
            return Err(io("write", &path)(error));
        }
        self.files.lock().created(id, class, FILE_HEADER as u64, key_id);
        self.handles.lock().put(id, Arc::new(SegmentFile::new(path, Arc::clone(&file), key.clone())));
        Ok((id, file, key))
    }
}

fn check_size(block: &BlockIn) -> Result<(), StorageError> {
    let got = block.chunk.bytes().len() as u64;
    if got
        <= u64::from(MAX_BLOCK_BYTES)
            - (BLOCK_HEADER + block_format::summary_bytes(block.summary.len())) as u64
    {
        return Ok(());
    }
    let expected = format!("at most {MAX_BLOCK_BYTES} bytes a block");
    Err(StorageError::Setting { name: "largest message", expected, got })
}

pub(super) fn block_bytes(block: &BlockIn) -> u32 {
    let summary_bytes = block_format::summary_bytes(block.summary.len());
    u32::try_from(block.chunk.bytes().len() + BLOCK_HEADER + summary_bytes).unwrap_or(u32::MAX)
}

/// Returns the number of blocks that one write appends to the file: at least one, even when it is larger than a file.
fn count_fitting(file: &Current, blocks: &[&BlockIn], limit: u32) -> usize {
    let (mut end, mut count) = (file.end, 0);
    for block in blocks.iter().take(BLOCKS_PER_WRITE) {
        end = end.saturating_add(file.stored_bytes(block));
        if count > 0 && end > limit {
            break;
        }
        count += 1;
    }
    count
}

fn write_blocks(
    store: &SegmentStore,
    class: Class,
    current: &mut Current,
    blocks: &[&BlockIn],
) -> Result<Vec<Location>, StorageError> {
    let start = current.end;
    let mut offset = start;
    let locations = blocks.iter().map(|block| {
        let (len, records, shared) = (block_bytes(block), block.chunk.messages(), block.is_shared());
        let location = Location { file: current.id, class, shared, offset, len, records };
        offset += current.stored_bytes(block);
        location
    });
    let locations: Vec<_> = locations.collect();
    let encode = |(block, location): (&&BlockIn, _)| match &current.key {
        Some(key) => sealed(block, location, key),
        None => header(block, location, crc32c::crc32c(block.chunk.bytes())).with_summary(&block.summary),
    };
    let encoded: Vec<_> = blocks.iter().zip(&locations).map(encode).collect();
    let mut slices = Vec::with_capacity(blocks.len() * 2);
    for (encoded, block) in encoded.iter().zip(blocks) {
        slices.push(IoSlice::new(encoded));
        slices.extend(current.key.is_none().then(|| IoSlice::new(block.chunk.bytes())));
    }
    // After an error the file's end is unchanged, so the next write overwrites this one.
    current.file.write_at(&mut slices, start.into()).map_err(|error| {
        let path = store.dirs[class as usize].join(super::file_name(current.id));
        StorageError::io_at("write", &path, start.into(), error)
    })?;
    store.written_bytes.fetch_add((offset - start).into(), Ordering::Relaxed);
    current.end = offset;
    Ok(locations)
}

/// Returns a whole block of a sealed file.
fn sealed(block: &BlockIn, location: &Location, key: &Key) -> Vec<u8> {
    let mut bytes = header(block, location, 0).with_summary(&block.summary);
    bytes.reserve_exact(block.chunk.bytes().len() + block_format::sealing_bytes(Some(key.id())) as usize);
    let context = bytes[..CONTEXT_BYTES].to_vec();
    key.seal(&context, &mut bytes, BLOCK_HEADER);
    let records_at = bytes.len();
    bytes.extend_from_slice(block.chunk.bytes());
    key.seal(&context, &mut bytes, records_at);
    let header = header(block, location, crc32c::crc32c(&bytes[records_at..]));
    bytes[..BLOCK_HEADER].copy_from_slice(&header.encode());
    bytes
}

fn header(block: &BlockIn, location: &Location, crc: u32) -> BlockHeader {
    BlockHeader {
        owner: Owner::of(location, block.queue, block.first_seq),
        count: block.chunk.messages(),
        has_packs: block.chunk.has_packs(),
        length: block.chunk.bytes().len() as u32,
        crc,
        summary: block.summary.len() as u16,
    }
}
