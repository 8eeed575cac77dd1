//! Checks bodies that name their schema, as Confluent's serializers write them:
//!
//! ```text
//! 0 | id, u32 big-endian | message indexes | payload
//! 1 | GUID, 16 bytes     | message indexes | payload
//! ```
//!
//! Only Protobuf has indexes. All but the payload may be in a header instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Registry;
use super::records::{Content, Registered};
use super::refused::{Code, Result};
use crate::definition::{Format, Mistake};
use crate::formats::{Validator, registered};
use crate::violation::Violation;

/// The header that names the schema of a record's value. Deserializers prefer it to a prefix.
pub const ID_HEADER: &str = "__value_schema_id";

/// The header that names the schema of a record's key.
pub const KEY_ID_HEADER: &str = "__key_schema_id";

/// Schemas that one refers to, directly or through others.
const IMPORTS_MAX: usize = 100;

/// Their bytes.
const IMPORTED_BYTES_MAX: usize = 2 << 20;

/// The schemas that one needs, by the names of the references. Each comes after those that it needs itself.
#[derive(Debug, Default)]
pub(super) struct Imports(Vec<(String, Arc<Registered>)>);

/// The texts of a schema.
#[cfg_attr(not(feature = "formats"), expect(dead_code, reason = "only validators read them"))]
pub(crate) struct Texts<'a> {
    pub(crate) format: Format,
    pub(crate) source: &'a str,
    /// Names and texts, in the order of [`Imports`].
    pub(crate) imports: Vec<(&'a str, &'a str)>,
}

impl Texts<'_> {
    /// The imports, and then the source.
    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        self.imports.iter().map(|(_, text)| *text).chain([self.source])
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all().map(str::len).sum()
    }
}

impl Imports {
    pub(super) fn with<'a>(&'a self, own: &'a Content) -> Texts<'a> {
        let imports = self.0.iter().filter_map(|(name, it)| Some((&**name, &*it.content.as_ref()?.source)));
        Texts { format: own.format, source: &own.source, imports: imports.collect() }
    }
}

/// The versions of a subject that are not deleted, as a rule holds them.
#[derive(Debug)]
pub struct Subject {
    name: String,
    schemas: BTreeMap<u32, (Arc<Registered>, Imports)>,
    guids: BTreeMap<String, u32>,
    latest: u32,
}

impl Subject {
    /// `header` is the value of [`ID_HEADER`].
    pub(crate) fn check(&self, header: Option<&[u8]>, body: &[u8]) -> std::result::Result<(), Violation> {
        let unknown =
            |got: String| Violation::new("", format!("expected a schema of '{}', got {got}", self.name));
        let framed = header.unwrap_or(body);
        let (id, mut rest) = match framed.strip_prefix(&[1]).and_then(<[u8]>::split_first_chunk) {
            Some((guid, rest)) => {
                (*self.guids.get(&guid_of(*guid)).ok_or_else(|| unknown(guid_of(*guid)))?, rest)
            }
            None => id_in(framed).ok_or_else(|| unknown("no schema id".to_owned()))?,
        };
        let validator = self.validator(id).ok_or_else(|| unknown(format!("the id {id}")))?;
        let validator =
            validator.as_ref().map_err(|why| Violation::new("", format!("schema {id}: {why}")))?;
        registered::check(validator, &mut rest, header.map(|_| body))
    }

    /// Why the latest version does not compile.
    pub(crate) fn mistake(&self) -> Option<&Mistake> {
        self.validator(self.latest)?.as_ref().err()
    }

    fn validator(&self, id: u32) -> Option<&std::result::Result<Validator, Mistake>> {
        let (schema, imports) = self.schemas.get(&id)?;
        let content = schema.content.as_ref()?;
        Some(schema.validator.get_or_init(|| registered::compile(&imports.with(content))))
    }
}

impl Registry {
    /// An Avro schema with the types of its references inlined.
    ///
    /// # Errors
    /// The result would have too many levels.
    pub fn resolved(&self, content: &Content) -> Result<String> {
        Ok(registered::resolved(&self.imports(content)?.with(content), true)?)
    }

    /// A Protobuf schema as a `FileDescriptorProto` in Base64.
    ///
    /// # Errors
    /// It does not compile.
    pub fn serialized(&self, content: &Content) -> Result<String> {
        Ok(registered::serialized(&self.imports(content)?.with(content))?)
    }

    pub(crate) fn subject(&self, name: &str) -> Option<Subject> {
        let latest = self.version(name, None, false).ok()?.id;
        let mut subject =
            Subject { name: name.to_owned(), schemas: BTreeMap::new(), guids: BTreeMap::new(), latest };
        for version in self.versions(name, false) {
            let schema = &self.ids[&version.id];
            if let Some(Ok(imports)) = schema.content.as_ref().map(|content| self.imports(content)) {
                subject.schemas.insert(version.id, (schema.clone(), imports));
                subject.guids.insert(schema.guid.clone(), version.id);
            }
        }
        Some(subject)
    }

    pub(super) fn imports(&self, content: &Content) -> Result<Imports> {
        let mut imports = Imports::default();
        self.add_imports(content, &mut imports, 0)?;
        match imports.with(content).imports.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>()
        {
            ..=IMPORTED_BYTES_MAX => Ok(imports),
            bytes => Err(Code::TooLarge
                .because(format!("expected references to at most {IMPORTED_BYTES_MAX} bytes, got {bytes}"))),
        }
    }

    /// Of two references with one name, the first counts, as it does for clients.
    fn add_imports(&self, content: &Content, imports: &mut Imports, depth: usize) -> Result<()> {
        for to in &content.references {
            if imports.0.iter().any(|(name, _)| *name == to.name) {
                continue;
            }
            if imports.0.len() + depth >= IMPORTS_MAX || content.references.len() > IMPORTS_MAX {
                return Err(
                    Code::TooLarge.because(format!("expected references to at most {IMPORTS_MAX} schemas"))
                );
            }
            let (_, found) = self.schema(to.id)?;
            if found.format != content.format {
                return Err(
                    Code::InvalidSchema.because(format!("'{}' has a schema of another type", to.subject))
                );
            }
            self.add_imports(found, imports, depth + 1)?;
            imports.0.push((to.name.clone(), self.ids[&to.id].clone()));
        }
        Ok(())
    }
}

/// The id that a body begins with, and the rest of it.
pub fn id_in(body: &[u8]) -> Option<(u32, &[u8])> {
    body.strip_prefix(&[0])?.split_first_chunk().map(|(id, rest)| (u32::from_be_bytes(*id), rest))
}

pub(super) fn guid_of(bytes: [u8; 16]) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
