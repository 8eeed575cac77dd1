//! What a registry stores: parameters of the component `schema-registry`.
//!
//! ```text
//! id/ID                    {"fingerprint", "guid", "content": {"type", "source", "references"}}
//! version/NUMBER/SUBJECT   {"id", "deleted"}
//! settings/SUBJECT         {"compatibility", "normalize", "mode"}; without a subject, those of the registry
//!                          Since release 0.5 also "validate_new", if that is set.
//! ```
//!
//! The record of an id outlives its content, so that no import gives the id another meaning. A full registry removes
//! the oldest of these tombstones.

use std::fmt;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::definition::{Format, Mistake};
use crate::formats::Validator;

/// The highest id or version. Clients have them as signed numbers.
pub const NUMBER_MAX: u32 = i32::MAX as u32;

/// The name of a parameter and its new value; none to remove it.
pub type Write = (String, Option<Value>);

/// The name of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Key<'a> {
    /// That of a [`Registered`].
    Id(u32),
    /// That of a subject's [`Version`].
    Version(&'a str, u32),
    /// That of a subject's [`Settings`].
    Settings(&'a str),
}

impl<'a> Key<'a> {
    /// Reads the name of a parameter. Each key has one spelling.
    pub fn read(name: &'a str) -> Option<Self> {
        let number = |text: &str| text.parse().ok().filter(|number| *number <= NUMBER_MAX);
        let key = match name.split_once('/')? {
            ("id", id) => Self::Id(number(id)?),
            ("settings", subject) => Self::Settings(subject),
            ("version", rest) => {
                let (version, subject) = rest.split_once('/')?;
                Self::Version(subject, number(version)?)
            }
            _ => return None,
        };
        (key.to_string() == name).then_some(key)
    }

    pub(super) fn put(self, value: impl Serialize) -> Write {
        (self.to_string(), Some(json!(value)))
    }

    pub(super) fn remove(self) -> Write {
        (self.to_string(), None)
    }
}

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(f, "id/{id}"),
            Self::Version(subject, number) => write!(f, "version/{number}/{subject}"),
            Self::Settings(subject) => write!(f, "settings/{subject}"),
        }
    }
}

/// What an id stands for.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registered {
    /// A hash that is the same for all spellings of the schema.
    pub(super) fingerprint: String,
    /// What identifies it in the header of a record.
    pub guid: String,
    /// None once its last version is deleted permanently.
    pub(super) content: Option<Content>,
    /// Compiled when a rule first needs it.
    #[serde(skip)]
    pub(super) validator: OnceLock<Result<Validator, Mistake>>,
}

impl Registered {
    pub(super) fn new(fingerprint: &str, guid: &str, content: Option<Content>) -> Self {
        Self {
            fingerprint: fingerprint.to_owned(),
            guid: guid.to_owned(),
            content,
            validator: OnceLock::new(),
        }
    }

    pub(super) fn references(&self) -> &[Reference] {
        self.content.as_ref().map_or(&[], |content| &content.references)
    }
}

/// A schema.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Content {
    /// Its language.
    #[serde(rename = "type")]
    pub format: Format,
    /// Its text.
    pub source: String,
    /// The schemas that it uses.
    pub references: Vec<Reference>,
}

/// A version that a schema uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// What the schema's text calls it.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its number.
    pub version: u32,
    /// Its id.
    pub id: u32,
}

/// A schema's place in a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// The schema.
    pub id: u32,
    /// Whether it is soft-deleted.
    pub deleted: bool,
}

/// The settings of a subject, or the defaults of a registry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// What a new version is checked against.
    pub compatibility: Option<Level>,
    /// Whether schemas are normalized even if a request does not ask for it.
    pub normalize: Option<bool>,
    /// Which changes are allowed.
    pub mode: Option<Mode>,
    /// Whether the names and defaults of new Avro schemas must follow the specification. If unset, only names must.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_new: Option<bool>,
}

/// A level of compatibility.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    /// Any schema may follow.
    None,
    /// The new version reads the data of the latest.
    #[default]
    Backward,
    /// It reads the data of all versions.
    BackwardTransitive,
    /// The latest version reads the data of the new one.
    Forward,
    /// All versions do.
    ForwardTransitive,
    /// Both directions, with the latest version.
    Full,
    /// Both directions, with all versions.
    FullTransitive,
}

/// Which changes a subject allows.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Mode {
    /// The registry gives ids and checks compatibility.
    #[default]
    Readwrite,
    /// None.
    Readonly,
    /// None. As the registry's mode, it overrides those of subjects.
    ReadonlyOverride,
    /// Schemas come with their ids, and are not compared.
    Import,
}
