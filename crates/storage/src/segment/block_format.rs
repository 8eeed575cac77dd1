//! The bytes of a segment file. Little-endian; files are of version 1 or 2, blocks of version 1 to 4:
//!
//! ```text
//! file header:  magic "PHSG" u32 | version u16 | class u16 | file id u64 | key id u32 |
//!               crc32c of the 20 bytes before u32
//! block header: magic "PHBK" u32 | version u16 | summary bytes u16 | queue id u64 | first seq u64 | count u32 |
//!               length u32 | crc32c of the records u32 | crc32c of the 36 bytes before u32
//! block v1:     block header | `length` bytes of records, verbatim
//! block v2:     block header | summary | crc32c of the summary u32 | `length` bytes of records, verbatim
//! block v3:     block header, with the file id in place of the queue id and the block's own offset in place of the
//!               first seq | `length` bytes of records, verbatim
//! block v4:     as v1 or v2, with packs among its records
//! file:         file header | block | block | ...
//! ```
//!
//! `count` is the number of messages; which backlog of the queue they are in, only the first seq says. A summary
//! describes a block to a stream without reading its records (`queue/src/stream/filter.rs`); a block without one is of
//! version 1, with zero for its bytes. A block of version 3 is *shared*: several queues refer to it, each with another
//! first seq, so that it names none of them, but its own place. A file is appended to only by the process that made it;
//! what follows its last whole block was never named by a checkpoint. Blocks are found by their offsets, and those that
//! the log writes have a [prefix](super::direct).
//!
//! A file of version 1 has the key id zero. In one of version 2, each block has two [sealed](crate::keys) units after
//! its header: the summary with its checksum, also if that is empty, and the records. Their context is the first 32
//! bytes of the header, and its checksum of the records is that of the second unit. Lengths in headers and in
//! checkpoints count the bytes in the clear.

use std::fmt;
use std::path::Path;

use posthouse_model::ids::{QueueId, Seq};

use super::{Class, Location, SegmentId};
use crate::corrupt::{bad_crc, corrupt};
use crate::error::StorageError;
use crate::fields::{crc_around, put, seal, u16_at, u32_at, u64_at};
use crate::keys::{KeyId, SEAL_BYTES};

/// The newest version of a file, which sealed ones have.
const FILE_VERSION: u16 = 2;
/// The newest version of a block.
const BLOCK_VERSION: u16 = 4;
/// The version of blocks with packs. Backups and standbys get blocks as they are, and release 0.3 must refuse these.
const BLOCK_VERSION_OF_PACKS: u16 = 4;
/// The version of shared blocks; every block of this version is shared.
const BLOCK_VERSION_OF_SHARED: u16 = 3;
/// The version of blocks with a summary.
const BLOCK_VERSION_OF_SUMMARY: u16 = 2;
pub(super) const FILE_HEADER: usize = 24;
pub(crate) const BLOCK_HEADER: usize = 40;
const FILE_CRC_AT: usize = 20;
const BLOCK_CRC_AT: usize = 36;
/// Bytes of a block's header that are the context of its sealed units.
pub(super) const CONTEXT_BYTES: usize = 32;
const FILE_MAGIC: [u8; 4] = *b"PHSG";
const BLOCK_MAGIC: [u8; 4] = *b"PHBK";

/// Returns the bytes that a block takes beyond its length, in a file with this key.
pub(super) fn sealing_bytes(key: Option<KeyId>) -> u32 {
    key.map_or(0, |_| 2 * SEAL_BYTES as u32)
}

pub(super) fn file_header(id: SegmentId, class: Class, key: Option<KeyId>) -> [u8; FILE_HEADER] {
    let mut bytes = [0; FILE_HEADER];
    put(&mut bytes, 0, FILE_MAGIC);
    put(&mut bytes, 4, key.map_or(1, |_| FILE_VERSION).to_le_bytes());
    put(&mut bytes, 6, (class as u16).to_le_bytes());
    put(&mut bytes, 8, id.0.to_le_bytes());
    put(&mut bytes, 16, KeyId::field(key));
    seal(&mut bytes, FILE_CRC_AT);
    bytes
}

/// Checks a file header against what the file should be, and returns its key.
pub(super) fn check_file_header(
    bytes: &[u8],
    path: &Path,
    id: SegmentId,
    class: Class,
) -> Result<Option<KeyId>, StorageError> {
    if bytes[0..4] != FILE_MAGIC {
        return Err(bad_magic(path, 0, "segment magic", FILE_MAGIC, &bytes[0..4]));
    }
    let (expected, crc) = (u32_at(bytes, FILE_CRC_AT), crc_around(bytes, FILE_CRC_AT));
    if crc != expected {
        return Err(bad_crc(path, 0, "file header checksum", expected, crc));
    }
    let version = u16_at(bytes, 4);
    if version > FILE_VERSION {
        return Err(newer(path, FILE_VERSION, version));
    }
    let key = KeyId::of_field(u32_at(bytes, 16));
    if bytes != file_header(id, class, key) {
        let got = format!("segment {:016x} of class {}", u64_at(bytes, 8), u16_at(bytes, 6));
        let expected = format!("segment {id} of class {}", class as u16);
        return Err(corrupt(path, 0, "file header", expected, got));
    }
    Ok(key)
}

/// The queue or queues that a block belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owner {
    /// One queue, with the number of its first message.
    Queue(QueueId, Seq),
    /// Several queues, which the block does not name; its own file and offset are in their place.
    Shared(SegmentId, u32),
}

impl Owner {
    /// Returns the owner in the header of a block at `location`, for a queue with messages from `first_seq` on.
    pub(super) fn of(location: &Location, queue: QueueId, first_seq: Seq) -> Self {
        match location.shared {
            true => Self::Shared(location.file, location.offset),
            false => Self::Queue(queue.without_backlog(), first_seq),
        }
    }

    fn fields(self) -> (u64, u64) {
        match self {
            Self::Queue(queue, first_seq) => (queue.0, first_seq),
            Self::Shared(file, offset) => (file.0, offset.into()),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(queue, first_seq) => write!(f, "queue {queue} from message {first_seq}"),
            Self::Shared(file, offset) => write!(f, "several queues at byte {offset} of {file}"),
        }
    }
}

/// A block header's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockHeader {
    pub(crate) owner: Owner,
    pub(crate) count: u32,
    pub(crate) length: u32,
    pub(crate) crc: u32,
    /// Bytes of the summary; 0 when there is none.
    pub(crate) summary: u16,
    /// A pack belongs to one stream, so no shared block has any.
    pub(crate) has_packs: bool,
}

impl BlockHeader {
    pub(super) fn encode(&self) -> [u8; BLOCK_HEADER] {
        let mut bytes = [0; BLOCK_HEADER];
        let version = match self.owner {
            Owner::Shared(..) => BLOCK_VERSION_OF_SHARED,
            Owner::Queue(..) if self.has_packs => BLOCK_VERSION_OF_PACKS,
            Owner::Queue(..) if self.summary == 0 => 1,
            Owner::Queue(..) => BLOCK_VERSION_OF_SUMMARY,
        };
        let (owner, place) = self.owner.fields();
        put(&mut bytes, 0, BLOCK_MAGIC);
        put(&mut bytes, 4, version.to_le_bytes());
        put(&mut bytes, 6, self.summary.to_le_bytes());
        put(&mut bytes, 8, owner.to_le_bytes());
        put(&mut bytes, 16, place.to_le_bytes());
        put(&mut bytes, 24, self.count.to_le_bytes());
        put(&mut bytes, 28, self.length.to_le_bytes());
        put(&mut bytes, 32, self.crc.to_le_bytes());
        seal(&mut bytes, BLOCK_CRC_AT);
        bytes
    }

    /// Returns the header, with the summary behind it where there is one.
    pub(super) fn with_summary(&self, summary: &[u8]) -> Vec<u8> {
        let mut head = self.encode().to_vec();
        if !summary.is_empty() {
            head.extend_from_slice(summary);
            head.extend_from_slice(&crc32c::crc32c(summary).to_le_bytes());
        }
        head
    }

    /// Returns whether `bytes` start like a block.
    pub(super) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(&BLOCK_MAGIC)
    }

    /// Reads the header at the start of `bytes`, which are at `offset` in the file.
    pub(super) fn decode(bytes: &[u8], path: &Path, offset: u64) -> Result<Self, StorageError> {
        let bytes = &bytes[..BLOCK_HEADER];
        if bytes[0..4] != BLOCK_MAGIC {
            return Err(bad_magic(path, offset, "block magic", BLOCK_MAGIC, &bytes[0..4]));
        }
        let (expected, crc) = (u32_at(bytes, BLOCK_CRC_AT), crc_around(bytes, BLOCK_CRC_AT));
        if crc != expected {
            return Err(bad_crc(path, offset, "block header checksum", expected, crc));
        }
        let version = u16_at(bytes, 4);
        if version > BLOCK_VERSION {
            return Err(newer(path, BLOCK_VERSION, version));
        }
        let (owner, place) = (u64_at(bytes, 8), u64_at(bytes, 16));
        let owner = if version != BLOCK_VERSION_OF_SHARED {
            Owner::Queue(QueueId(owner), place)
        } else {
            let Ok(place) = u32::try_from(place) else {
                return Err(corrupt(path, offset, "block owner", "an offset in the file", place));
            };
            Owner::Shared(SegmentId(owner), place)
        };
        Ok(Self {
            owner,
            count: u32_at(bytes, 24),
            length: u32_at(bytes, 28),
            crc: u32_at(bytes, 32),
            summary: u16_at(bytes, 6),
            has_packs: version == BLOCK_VERSION_OF_PACKS,
        })
    }

    /// Bytes between the header and the records.
    pub(super) fn summary_bytes(&self) -> usize {
        summary_bytes(self.summary.into())
    }
}

/// Returns the bytes that a summary takes in a block, its checksum included.
pub(super) fn summary_bytes(summary: usize) -> usize {
    if summary == 0 { 0 } else { summary + 4 }
}

/// Checks the bytes between the header and the records of a block at `offset`; returns them without the checksum.
pub(super) fn check_summary<'a>(bytes: &'a [u8], path: &Path, offset: u64) -> Result<&'a [u8], StorageError> {
    let Some((summary, stored)) = bytes.split_last_chunk::<4>() else { return Ok(&[]) };
    let (expected, got) = (u32::from_le_bytes(*stored), crc32c::crc32c(summary));
    if expected == got { Ok(summary) } else { Err(bad_crc(path, offset, "summary checksum", expected, got)) }
}

fn bad_magic(path: &Path, offset: u64, what: &'static str, expected: [u8; 4], got: &[u8]) -> StorageError {
    corrupt(path, offset, what, expected.escape_ascii(), got.escape_ascii())
}

fn newer(path: &Path, expected: u16, got: u16) -> StorageError {
    StorageError::UnsupportedVersion { path: path.to_owned(), expected: expected.into(), got: got.into() }
}

/// Reads the input as a segment's header, a block's header and a summary. The headers get right checksums.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let path = Path::new("segment");
    if let Some(mut header) = input.first_chunk::<FILE_HEADER>().copied() {
        seal(&mut header, FILE_CRC_AT);
        drop(check_file_header(&header, path, SegmentId(u64_at(&header, 8)), Class::Durable));
    }
    if let Some(mut header) = input.first_chunk::<BLOCK_HEADER>().copied() {
        seal(&mut header, BLOCK_CRC_AT);
        let read = |bytes: &[u8]| BlockHeader::decode(bytes, path, 0).ok();
        posthouse_model::fuzzing::round_trip(&header, read, BlockHeader::encode);
    }
    drop(check_summary(input, path, 0));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_bytes_are_fixed() {
        let crc = 0x0403_0201;
        let owner = Owner::Queue(QueueId(7), 9);
        let header = BlockHeader { owner, count: 2, length: 3, crc, summary: 0, has_packs: false };
        let expected =
            b"PHBK\x01\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x01\x02\x03\x04";
        let bytes = header.encode();
        assert_eq!(&bytes[..36], expected);
        assert_eq!(BlockHeader::decode(&bytes, Path::new("f"), 0).unwrap(), header);
        let file = file_header(SegmentId(5), Class::Durable, None);
        assert_eq!(&file[..20], b"PHSG\x01\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0");
        check_file_header(&file, Path::new("f"), SegmentId(5), Class::Durable).unwrap();
    }

    #[test]
    fn version_2_bytes_are_fixed() {
        let crc = 0x0403_0201;
        let owner = Owner::Queue(QueueId(7), 9);
        let header = BlockHeader { owner, count: 2, length: 3, crc, summary: 17, has_packs: false };
        let expected =
            b"PHBK\x02\0\x11\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x01\x02\x03\x04";
        let bytes = header.encode();
        assert_eq!(&bytes[..36], expected);
        assert_eq!(BlockHeader::decode(&bytes, Path::new("f"), 0).unwrap(), header);
        assert_eq!((header.summary_bytes(), summary_bytes(0)), (21, 0));
    }

    #[test]
    fn version_3_bytes_are_fixed() {
        let crc = 0x0403_0201;
        let owner = Owner::Shared(SegmentId(7), 9);
        let header = BlockHeader { owner, count: 2, length: 3, crc, summary: 0, has_packs: false };
        let expected =
            b"PHBK\x03\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x01\x02\x03\x04";
        let bytes = header.encode();
        assert_eq!(&bytes[..36], expected);
        assert_eq!(BlockHeader::decode(&bytes, Path::new("f"), 0).unwrap(), header);
    }

    #[test]
    fn version_4_bytes_are_fixed() {
        let owner = Owner::Queue(QueueId(7), 9);
        let header = BlockHeader { owner, count: 2, length: 3, crc: 5, summary: 17, has_packs: true };
        let bytes = header.encode();
        assert_eq!(
            &bytes[..36],
            b"PHBK\x04\0\x11\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x05\0\0\0"
        );
        assert_eq!(BlockHeader::decode(&bytes, Path::new("f"), 0).unwrap(), header);
    }

    #[test]
    fn newer_block_format_is_refused() {
        let owner = Owner::Queue(QueueId(7), 9);
        let mut bytes =
            BlockHeader { owner, count: 2, length: 3, crc: 4, summary: 0, has_packs: false }.encode();
        put(&mut bytes, 4, (BLOCK_VERSION + 1).to_le_bytes());
        seal(&mut bytes, BLOCK_CRC_AT);
        let error = BlockHeader::decode(&bytes, Path::new("f"), 0).unwrap_err().to_string();
        assert!(error.contains("version 5, expected at most 4"), "{error}");
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let owner = Owner::Queue(QueueId(7), 9);
        let header =
            BlockHeader { owner, count: 2, length: 3, crc: 4, summary: 0, has_packs: false }.encode();
        for bit in 0..header.len() * 8 {
            let mut wrong = header;
            wrong[bit / 8] ^= 1 << (bit % 8);
            assert!(BlockHeader::decode(&wrong, Path::new("f"), 0).is_err(), "bit {bit}");
        }
        let file = file_header(SegmentId(5), Class::Transient, None);
        for bit in 0..file.len() * 8 {
            let mut wrong = file;
            wrong[bit / 8] ^= 1 << (bit % 8);
            let checked = check_file_header(&wrong, Path::new("f"), SegmentId(5), Class::Transient);
            assert!(checked.is_err(), "bit {bit}");
        }
    }
}
