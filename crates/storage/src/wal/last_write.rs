//! Copies of the log's last write, in two slots of the file `DURABLE` that take turns.
//!
//! An [exact mark](super::mark) must be synced after the log. A copy may be synced at the same time: if it is intact,
//! recovery writes it into the log, whether the original is torn or damaged. If both are broken, the write was not
//! confirmed, or two files are damaged. So an intact copy counts as a mark at its end.
//!
//! A copy is not restored behind a broken batch. That would turn a lost end, after which a replication group can
//! continue by itself, into a gap.
//!
//! A copy has the bytes of the log's file, and so their encryption. The slots begin at offset 4096. Little-endian:
//!
//! ```text
//! | magic "PHCP" | crc32c of the other bytes u32 | number of the file u64 | its salt u64 | offset in it u64 |
//! | position at the end u64 | length u32 | whole batches: all for which no earlier sync had begun |
//! ```

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use posthouse_model::ids::Lsn;

use super::files::log_file::LogFile;
use super::files::open_file::PAGE_BYTES;
use super::log_format::FileHeader;
use crate::corrupt::io;
use crate::disk::{Access, DiskFile, InMemory};
use crate::error::StorageError;
use crate::fields::{crc_around, put, seal, u32_at, u64_at};

const MAGIC: [u8; 4] = *b"PHCP";
const CRC_AT: usize = 4;
const HEADER_BYTES: usize = 44;

/// A larger write is not copied, because that would cost more bandwidth than the second sync costs time.
pub(super) const SLOT_BYTES: usize = 64 << 10;

/// Where the slots are in `DURABLE`.
pub(super) const SLOTS_AT: [usize; 2] = [PAGE_BYTES, PAGE_BYTES + SLOT_BYTES];

/// The content of a slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LastWrite {
    pub(super) file: FileHeader,
    pub(super) offset: u64,
    /// The position after its records.
    pub(super) end: Lsn,
    bytes: Vec<u8>,
}

impl LastWrite {
    /// Reads what was written to a part of a file, unless that is too much for a slot.
    pub(super) fn of(file: &LogFile, part: Range<u64>, end: Lsn) -> Result<Option<Self>, StorageError> {
        let (offset, length) = (part.start, (part.end - part.start) as usize);
        if HEADER_BYTES + length > SLOT_BYTES {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        let read = file.file.read_exact_at(&mut bytes, offset);
        read.map_err(|error| StorageError::io_at("read", &file.path, offset, error))?;
        Ok(Some(Self { file: file.header, offset, end, bytes }))
    }

    /// Returns whole pages.
    pub(super) fn encode(&self) -> Vec<u8> {
        let length = HEADER_BYTES + self.bytes.len();
        let mut slot = vec![0; length.next_multiple_of(PAGE_BYTES)];
        put(&mut slot, 0, MAGIC);
        put(&mut slot, 8, self.file.number.to_le_bytes());
        put(&mut slot, 16, self.file.salt.to_le_bytes());
        put(&mut slot, 24, self.offset.to_le_bytes());
        put(&mut slot, 32, self.end.to_le_bytes());
        put(&mut slot, 40, (self.bytes.len() as u32).to_le_bytes()); // at most `SLOT_BYTES`
        slot[HEADER_BYTES..length].copy_from_slice(&self.bytes);
        seal(&mut slot[..length], CRC_AT);
        slot
    }

    /// `None` unless `slot` starts with an intact copy.
    pub(super) fn decode(slot: &[u8]) -> Option<Self> {
        let length = u32_at(slot.get(..HEADER_BYTES)?, 40) as usize;
        let slot = slot.get(..HEADER_BYTES.checked_add(length)?)?;
        (slot.starts_with(&MAGIC) && u32_at(slot, CRC_AT) == crc_around(slot, CRC_AT)).then(|| Self {
            file: FileHeader { number: u64_at(slot, 8), salt: u64_at(slot, 16) },
            offset: u64_at(slot, 24),
            end: u64_at(slot, 32),
            bytes: slot[HEADER_BYTES..].to_vec(),
        })
    }

    /// Returns whether the copy's file has other bytes in its place. One that ends before is not restored, and the mark
    /// shows the loss.
    pub(super) fn differs_from(&self, file: &dyn DiskFile, path: &Path) -> Result<bool, StorageError> {
        let mut found = vec![0; self.bytes.len()];
        let length = file.read_at(&mut found, self.offset).map_err(io("read", path))?;
        Ok(length == found.len() && found != self.bytes)
    }

    /// Returns the file with the copied bytes in their place. With [`Access::Read`] they are there only in memory.
    pub(super) fn restore(
        &self,
        file: Arc<dyn DiskFile>,
        path: &Path,
        access: Access,
    ) -> Result<Arc<dyn DiskFile>, StorageError> {
        if access == Access::Read {
            return Ok(Arc::new(Restored { file, offset: self.offset, copy: InMemory(self.bytes.clone()) }));
        }
        file.write_all_at(&self.bytes, self.offset).map_err(io("write", path))?;
        file.sync_data().map_err(io("sync", path))?;
        tracing::info!(
            path = %path.display(), offset = self.offset,
            "restored an incomplete or damaged write at the end of the log from its copy"
        );
        Ok(file)
    }
}

/// A file that is only read, with other bytes in one part.
struct Restored {
    file: Arc<dyn DiskFile>,
    offset: u64,
    copy: InMemory,
}

impl DiskFile for Restored {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = self.file.read_at(buf, offset)?;
        let before = self.offset.saturating_sub(offset).min(length as u64) as usize;
        self.copy.read_at(&mut buf[before..length], offset.saturating_sub(self.offset))?;
        Ok(length)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.copy.write_at(slices, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.copy.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.copy.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.copy.set_len(len)
    }
}

/// Reads the input as a slot with the right checksum.
#[cfg(feature = "fuzzing")]
pub(super) fn fuzz(input: &[u8]) {
    std::hint::black_box(LastWrite::decode(input));
    if let Some(length) = input.len().checked_sub(HEADER_BYTES) {
        let mut slot = input.to_vec();
        put(&mut slot, 0, MAGIC);
        put(&mut slot, 40, (length as u32).to_le_bytes());
        seal(&mut slot, CRC_AT);
        posthouse_model::fuzzing::round_trip(&slot, LastWrite::decode, LastWrite::encode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_checked() {
        let file = FileHeader { number: 3, salt: 4 };
        let copy = LastWrite { file, offset: 4096, end: 77, bytes: vec![9; 512] };
        let mut slot = copy.encode();
        assert_eq!((&slot[..4], slot.len()), (&b"PHCP"[..], 4096));
        assert_eq!(slot[8..40], *[3u64, 4, 4096, 77].map(u64::to_le_bytes).as_flattened());
        assert_eq!(slot[40..45], [0, 2, 0, 0, 9]);
        assert_eq!(LastWrite::decode(&slot), Some(copy));
        slot[HEADER_BYTES + 511] ^= 1;
        assert_eq!(LastWrite::decode(&slot), None);
    }
}
