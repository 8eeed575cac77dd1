//! Shows the keys and values of records as text, and encodes such text.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::framed::guid_of;
use super::refused::{Code, Refused, Result};
use super::{Registry, id_in};
use crate::formats::payloads::{self, Reader};
use crate::violation::Violation;

/// Bytes of a payload or a text. Decoded messages take many times their size.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The schemas that a [`Decoder`] keeps compiled, and the bytes of their texts.
const KEPT_MAX: usize = 64;
const KEPT_BYTES_MAX: usize = 2 << 20;

/// Decodes many records, and keeps their schemas compiled.
#[derive(Debug)]
pub struct Decoder {
    registry: Arc<Registry>,
    readers: BTreeMap<u32, Result<Reader>>,
    kept_bytes: usize,
}

impl Decoder {
    /// Decodes by the schemas of this registry.
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { registry, readers: BTreeMap::new(), kept_bytes: 0 }
    }

    /// The schema that a key or value names, if the registry has it. `header` is the record's header for that id.
    pub fn id_of(&self, header: Option<&[u8]>, body: &[u8]) -> Option<u32> {
        self.unframed(header.unwrap_or(body)).map(|(id, _)| id)
    }

    /// The id as [`Self::id_of`] gives it, with the text or the reason why there is none.
    pub fn decode(
        &mut self,
        header: Option<&[u8]>,
        body: &[u8],
    ) -> Option<(u32, std::result::Result<String, String>)> {
        let (id, rest) = self.unframed(header.unwrap_or(body))?;
        if !self.readers.contains_key(&id)
            && (self.readers.len() >= KEPT_MAX || self.kept_bytes > KEPT_BYTES_MAX)
        {
            (self.readers, self.kept_bytes) = (BTreeMap::new(), 0);
        }
        let reader = self.readers.entry(id).or_insert_with(|| self.registry.reader(id, &mut self.kept_bytes));
        let shown = check_size(body.len()).and_then(|()| {
            reader.as_ref().map_err(Refused::clone)?.show(rest, header.map(|_| body)).map_err(invalid_for(id))
        });
        Some((id, shown.map_err(|refused| refused.message)))
    }

    fn unframed<'a>(&self, framed: &'a [u8]) -> Option<(u32, &'a [u8])> {
        match framed.strip_prefix(&[1]).and_then(<[u8]>::split_first_chunk) {
            Some((guid, rest)) => Some((self.registry.ids_of(&guid_of(*guid)).next()?, rest)),
            None => id_in(framed).filter(|(id, _)| self.registry.schema(*id).is_ok()),
        }
    }
}

impl Registry {
    /// A payload as text for people: JSON, or Protobuf's text format. It begins with the message indexes.
    ///
    /// # Errors
    /// There is no such schema, or the payload cannot be decoded.
    pub fn show(&self, id: u32, payload: &[u8]) -> Result<String> {
        self.reader(id, &mut 0)?.show(payload, None).map_err(invalid_for(id))
    }

    /// Turns a text like those of [`Self::show`] into a body that begins with the id. A text for Protobuf is the first
    /// message of its file. For a JSON Schema with patterns, any JSON is accepted.
    ///
    /// # Errors
    /// There is no such schema, or the text does not match it or is too large.
    pub fn encode(&self, id: u32, text: &str) -> Result<Vec<u8>> {
        check_size(text.len())?;
        let (_, content) = self.schema(id)?;
        let rest = payloads::encode(&self.imports(content)?.with(content), text).map_err(invalid_for(id))?;
        Ok([&[0][..], &id.to_be_bytes(), &rest].concat())
    }

    /// Adds the size of the compiled texts to `bytes`.
    fn reader(&self, id: u32, bytes: &mut usize) -> Result<Reader> {
        let (_, content) = self.schema(id)?;
        let imports = self.imports(content)?;
        *bytes += imports.with(content).bytes();
        Reader::new(&imports.with(content)).map_err(invalid_for(id))
    }
}

fn invalid_for(id: u32) -> impl Fn(Violation) -> Refused {
    move |why| Code::InvalidSchema.because(format!("invalid for schema {id}: {why}"))
}

fn check_size(bytes: usize) -> Result<()> {
    let too_large =
        || Code::TooLarge.because(format!("expected at most {PAYLOAD_BYTES_MAX} bytes, got {bytes}"));
    (bytes <= PAYLOAD_BYTES_MAX).then_some(()).ok_or_else(too_large)
}
