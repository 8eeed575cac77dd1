//! The bytes of a stream's object, and of the *handle* by which the stream knows it. Little-endian, version 1:
//!
//! ```text
//! object: magic "PHTO" | version u32 | key id u32 | zero u32 | unit | unit | ...
//! unit:   length of the content u32 | crc32c of the context and the content u32 | content
//! handle: version u8 | name | bytes of the object u64 | key id u32
//! name:   owner u64 | stream u64 | first number u64 | end number u64 | id u64
//! ```
//!
//! Each unit can be read and checked alone. Its *context* is the name and its position u64, so bytes of another place
//! never pass for it. Unless the key id is zero, the content is [sealed](posthouse_storage::keys) with that context.
//! Readers take the version and the key from the handle, which the store cannot alter.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use posthouse_storage::keys::{Key, KeyId};

const MAGIC: [u8; 4] = *b"PHTO";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 16;
const UNIT_HEADER_BYTES: usize = 8;
const HANDLE_BYTES: usize = 53;

/// The name of an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name {
    /// The id of the cluster or standalone broker that has written it.
    pub owner: u64,
    /// The id that its stream had there before any move. For a restored stream, release 0.4 has used the id of the
    /// original instead, which another stream can have too.
    pub stream: u64,
    /// The number of its first message.
    pub first: u64,
    /// The number after its last one.
    pub end: u64,
    /// Random, so that a deposed leader overwrites nothing. Lists of objects to keep have only this.
    pub id: u64,
}

impl Name {
    pub(super) fn folder(owner: u64) -> String {
        format!("{}/{owner:016x}", super::STREAMS)
    }

    /// Reads the name of a file in an owner's folder. Nothing else is ever deleted there.
    pub(super) fn parse(owner: u64, file: &str) -> Option<Self> {
        let mut parts = file.split('-');
        let mut number = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let name = Self { owner, stream: number(16)?, first: number(10)?, end: number(10)?, id: number(16)? };
        (name.to_string().rsplit('/').next() == Some(file)).then_some(name)
    }

    fn followed_by(self, number: u64) -> [[u8; 8]; 6] {
        [self.owner, self.stream, self.first, self.end, self.id, number].map(u64::to_le_bytes)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { owner, stream, first, end, id } = *self;
        write!(f, "{}/{stream:x}-{first:020}-{end:020}-{id:016x}", Self::folder(owner))
    }
}

/// All that is needed to read an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Handle {
    /// Its name.
    pub name: Name,
    /// Its size.
    pub bytes: u64,
    /// The key that it is sealed with.
    pub key: Option<KeyId>,
}

impl Handle {
    /// Returns its bytes.
    pub fn encode(&self) -> Vec<u8> {
        [&[VERSION], self.name.followed_by(self.bytes).as_flattened(), &KeyId::field(self.key)].concat()
    }

    /// Reads a handle; none if it is malformed or of a newer version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, key) = bytes.strip_prefix(&[VERSION])?.as_chunks();
        let [owner, stream, first, end, id, bytes] =
            <[_; 6]>::try_from(numbers).ok()?.map(u64::from_le_bytes);
        let key = KeyId::of_field(u32::from_le_bytes(key.try_into().ok()?));
        Some(Self { name: Name { owner, stream, first, end, id }, bytes, key })
    }

    /// Reads handles that follow each other.
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        bytes.chunks(HANDLE_BYTES).map(Self::decode).collect()
    }
}

/// An object that is being packed.
pub struct Packing {
    name: Name,
    key: Option<Arc<Key>>,
    bytes: Vec<u8>,
}

impl Packing {
    /// Begins an object.
    pub fn new(name: Name, key: Option<Arc<Key>>) -> Self {
        Self { name, bytes: header(key.as_deref()), key }
    }

    /// Makes room for units with about so much content, so that the object is not copied as it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes + bytes / 16);
    }

    /// Appends a unit of less than 4 GiB, and returns its place.
    pub fn push(&mut self, content: &[u8]) -> Range<u64> {
        let at = self.bytes.len();
        let (context, from) = (self.name.followed_by(at as u64), at + UNIT_HEADER_BYTES);
        self.bytes.resize(from, 0);
        self.bytes.extend_from_slice(content);
        if let Some(key) = &self.key {
            key.seal(context.as_flattened(), &mut self.bytes, from);
        }
        let header = unit_header(context.as_flattened(), &self.bytes[from..]);
        self.bytes[at..from].copy_from_slice(header.as_flattened());
        at as u64..self.bytes.len() as u64
    }

    pub(super) fn finish(self) -> (Handle, Vec<u8>) {
        let Self { name, key, bytes } = self;
        (Handle { name, bytes: bytes.len() as u64, key: key.map(|key| key.id()) }, bytes)
    }
}

fn header(key: Option<&Key>) -> Vec<u8> {
    [MAGIC, u32::from(VERSION).to_le_bytes(), KeyId::field(key.map(Key::id)), [0; 4]].concat()
}

fn unit_header(context: &[u8], content: &[u8]) -> [[u8; 4]; 2] {
    [content.len() as u32, crc32c::crc32c_append(crc32c::crc32c(context), content)].map(u32::to_le_bytes)
}

/// Returns the content of the unit from this position; none if it is damaged.
pub(super) fn open_unit(name: Name, key: Option<&Key>, at: u64, unit: &[u8]) -> Option<Vec<u8>> {
    let (context, (header, content)) = (name.followed_by(at), unit.split_at_checked(UNIT_HEADER_BYTES)?);
    let is_sound = header == unit_header(context.as_flattened(), content).as_flattened();
    let mut content = is_sound.then(|| content.to_vec())?;
    if let Some(key) = key {
        let length = key.open(context.as_flattened(), &mut content)?.len();
        content.truncate(length);
    }
    Some(content)
}

/// The place and the content of each unit of an object.
pub type Units = Vec<(Range<u64>, Vec<u8>)>;

/// Returns the handle that an object's own header implies.
pub(super) fn handle_of(name: Name, object: &[u8]) -> Handle {
    let key = object.as_chunks().0.get(2).and_then(|field| KeyId::of_field(u32::from_le_bytes(*field)));
    Handle { name, bytes: object.len() as u64, key }
}

/// Checks a whole object. The error is the position of the first damage.
pub(super) fn check(handle: &Handle, key: Option<&Key>, object: &[u8]) -> Result<(), u64> {
    each_unit(handle, key, object, &mut |_, _| {})
}

/// Like [`check`], and passes the place and the content of each unit to `visit`.
pub(super) fn each_unit(
    handle: &Handle,
    key: Option<&Key>,
    object: &[u8],
    visit: &mut dyn FnMut(Range<u64>, Vec<u8>),
) -> Result<(), u64> {
    let mut rest = object.strip_prefix(&header(key)[..]).ok_or(0_u64)?;
    let mut at = HEADER_BYTES as u64;
    while !rest.is_empty() || at != handle.bytes {
        let length = u32::from_le_bytes(*rest.first_chunk().ok_or(at)?) as usize;
        let unit = rest.split_off(..length.saturating_add(UNIT_HEADER_BYTES)).ok_or(at)?;
        visit(at..at + unit.len() as u64, open_unit(handle.name, key, at, unit).ok_or(at)?);
        at += unit.len() as u64;
    }
    Ok(())
}

/// Reads the input as a file's name, and as a handle that is followed by its object.
#[cfg(feature = "fuzzing")]
pub(super) fn fuzz(input: &[u8]) {
    std::hint::black_box(Name::parse(0, &String::from_utf8_lossy(input)));
    let Some((bytes, object)) = input.split_at_checked(HANDLE_BYTES) else { return };
    let Some(handle) = Handle::decode(bytes) else { return };
    assert_eq!(handle.encode(), bytes);
    assert!(check(&handle, None, object).is_err() || handle.bytes == object.len() as u64);
}
