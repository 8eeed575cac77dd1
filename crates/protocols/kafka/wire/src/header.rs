//! What surrounds the fields of requests and responses.
//!
//! ```text
//! request    i32 size | i16 key | i16 version | i32 correlation id | client id | tags | fields | tags
//! response   i32 size | i32 correlation id | tags | fields | tags
//! ```
//!
//! The size counts what follows it. The client id is a classic string in every version. Only flexible versions have
//! tags. The response to ApiVersions has none in its header, because the client does not know the broker's versions.

use crate::{Reader, WireError, Writer};

/// The bytes of the size that begins a request or response.
pub const SIZE_BYTES: usize = 4;

/// The size with which `input` begins, once it has arrived. A negative size is returned as one above 2 GiB.
pub fn size_of(input: &[u8]) -> Option<usize> {
    input.first_chunk().map(|size| u32::from_be_bytes(*size) as usize)
}

/// Writes the size of a request or response that was written with any other.
pub fn set_size(whole: &mut [u8]) {
    if let Some((size, rest)) = whole.split_first_chunk_mut() {
        *size = (rest.len() as u32).to_be_bytes();
    }
}

/// The beginning of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// The number of an [`crate::ApiKey`], or one that the broker does not know.
    pub key: i16,
    /// The version of the request and of its response.
    pub version: i16,
    /// What the response repeats.
    pub correlation_id: i32,
    /// What the client calls itself. It is empty if the client sent null.
    pub client_id: &'a str,
    rest: &'a [u8],
}

impl<'a> Header<'a> {
    /// Reads the header of `request`, which is what follows the size.
    ///
    /// # Errors
    /// The request is shorter than its header.
    pub fn read(request: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(request, 0, false);
        let (key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
        let client_id = reader.nullable_string()?.unwrap_or_default();
        Ok(Self { key, version, correlation_id, client_id, rest: reader.rest() })
    }

    /// The fields of the request. The caller knows by key and version whether they are flexible.
    ///
    /// # Errors
    /// The tagged fields of the header are malformed.
    pub fn fields(&self, is_flexible: bool) -> Result<Reader<'a>, WireError> {
        let mut reader = Reader::new(self.rest, self.version, is_flexible);
        reader.tags()?;
        Ok(reader)
    }
}

/// Appends a response with these fields. `has_tags` is whether its header has any.
pub fn write_response(out: &mut Vec<u8>, correlation_id: i32, has_tags: bool, mut fields: Writer) {
    fields.tags();
    let fields = fields.into_bytes();
    out.extend_from_slice(&((4 + usize::from(has_tags) + fields.len()) as u32).to_be_bytes());
    out.extend_from_slice(&correlation_id.to_be_bytes());
    out.extend(has_tags.then_some(0));
    out.extend_from_slice(&fields);
}
