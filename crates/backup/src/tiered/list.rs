//! The bytes of a hold, and of the marks of a sweep. Little-endian, version 1:
//!
//! ```text
//! magic "PHTL" | version u32 | lifetime u64 | text length u32 | text | number u64 x n | crc32c of all before u32
//! ```

const BEGINNING: &[u8] = b"PHTL\x01\0\0\0";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct List {
    /// Milliseconds within which its writer renews it for as long as that runs.
    pub(super) lifetime_ms: u64,
    /// Describes the writer to operators.
    pub(super) about: String,
    pub(super) numbers: Vec<u64>,
}

impl List {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (lifetime, length) = (self.lifetime_ms.to_le_bytes(), (self.about.len() as u32).to_le_bytes());
        let mut bytes = [BEGINNING, &lifetime, &length, self.about.as_bytes()].concat();
        bytes.extend(self.numbers.iter().flat_map(|number| number.to_le_bytes()));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Returns none if it is damaged or of a newer version.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, _) =
            bytes.split_last_chunk().filter(|(all, crc)| crc32c::crc32c(all).to_le_bytes() == **crc)?;
        let (lifetime, rest) = bytes.strip_prefix(BEGINNING)?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (about, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let (numbers, []) = rest.as_chunks() else { return None };
        Some(Self {
            lifetime_ms: u64::from_le_bytes(*lifetime),
            about: str::from_utf8(about).ok()?.to_owned(),
            numbers: numbers.iter().copied().map(u64::from_le_bytes).collect(),
        })
    }
}

/// Reads the input as a list, which gets a right checksum.
#[cfg(feature = "fuzzing")]
pub(super) fn fuzz(input: &[u8]) {
    let bytes = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
    assert!(List::decode(&bytes).is_none_or(|list| list.encode() == bytes));
}
