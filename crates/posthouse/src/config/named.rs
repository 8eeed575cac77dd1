//! Sections like `[bridge.NAME]`, of which there may be any number. So they can be set only in a file.

use std::path::{Path, PathBuf};

use posthouse_model::text::nearest::nearest;
use toml::Spanned;
use toml::de::DeValue;

use super::error::{ConfigError, Origin};
use super::layers::{self, line_of};
use super::units::Given;
use super::values::{filled, quoted};

/// Longest name: it is a part of names of queues and ids of messages.
const NAME_BYTES_MAX: usize = 64;

/// A TOML table with one subtable for each `T`.
pub(super) struct Section<T: 'static> {
    pub(super) name: &'static str,
    /// They are set in this order.
    pub(super) keys: &'static [Key<T>],
    /// Creates one with the defaults; required settings are left empty.
    pub(super) new: fn(&str) -> T,
    pub(super) name_of: fn(&T) -> &str,
    /// Returns the first missing setting, and a description of the expected value.
    pub(super) find_missing: fn(&T) -> Option<(&'static str, &'static str)>,
}

/// A setting of a `T`.
pub(super) struct Key<T> {
    pub(super) name: &'static str,
    /// Sets the value, or returns what was expected.
    pub(super) set: fn(&mut T, &Given) -> Result<(), String>,
    /// The value as TOML; none when it is left out.
    pub(super) show: fn(&T) -> Option<String>,
}

macro_rules! key {
    ($name:literal, |$settings:ident, $given:ident| $set:expr, |$shown:ident| $show:expr) => {
        Key {
            name: $name,
            set: |$settings, $given| {
                $set;
                Ok(())
            },
            show: |$shown| $show,
        }
    };
}
pub(super) use key;

/// Names, origins and values of settings.
type Pairs<'d, 't> = Vec<(&'d str, Origin, &'d Spanned<DeValue<'t>>)>;

impl<T> Section<T> {
    /// Reads the subtables in the text of a configuration file.
    pub(super) fn read_all(&self, path: &Path, text: &str) -> Result<Vec<T>, ConfigError> {
        let (document, kind) = (layers::parse(path, text)?, self.name);
        let at = |offset: usize| Origin::File { path: path.to_owned(), line: line_of(text, offset) };
        let mut all = Vec::new();
        for (section, content) in document.get_ref().iter().filter(|(name, _)| name.get_ref() == kind) {
            let refused = |origin, setting: String, expected: &str, got: &str| ConfigError::Value {
                origin,
                setting,
                expected: expected.to_owned(),
                got: got.to_owned(),
            };
            let origin = at(section.span().start);
            let DeValue::Table(tables) = content.get_ref() else {
                let got = content.get_ref().type_str();
                return Err(refused(origin, kind.to_owned(), &format!("tables like [{kind}.NAME]"), got));
            };
            for (name, keys) in tables {
                let (origin, name) = (at(name.span().start), name.get_ref().as_ref());
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
                if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_plain) {
                    let expected = "a name of up to 64 letters, digits, \"-\", \"_\" and \".\"";
                    return Err(refused(origin, kind.to_owned(), expected, &format!("{name:?}")));
                }
                let DeValue::Table(keys) = keys.get_ref() else {
                    let expected = format!("a table like [{kind}.NAME] for each {kind}");
                    return Err(refused(
                        origin,
                        format!("{kind}.{name}"),
                        &expected,
                        keys.get_ref().type_str(),
                    ));
                };
                let given =
                    keys.iter().map(|(key, value)| (key.get_ref().as_ref(), at(key.span().start), value));
                all.push(self.read(name, origin, given.collect(), text)?);
            }
        }
        Ok(all)
    }

    fn read(&self, name: &str, origin: Origin, pairs: Pairs<'_, '_>, text: &str) -> Result<T, ConfigError> {
        let mut settings = (self.new)(name);
        let full = |key: &str| format!("{}.{name}.{key}", self.name);
        if let Some((unknown, origin, _)) =
            pairs.iter().find(|(name, ..)| self.keys.iter().all(|key| key.name != *name))
        {
            let nearest = nearest(unknown, self.keys.iter().map(|key| key.name));
            let nearest = nearest.map(|(known, _)| full(known)).unwrap_or_default();
            return Err(ConfigError::Unknown { origin: origin.clone(), name: full(unknown), nearest });
        }
        for key in self.keys {
            let Some((_, origin, value)) = pairs.iter().find(|(name, ..)| *name == key.name) else {
                continue;
            };
            let given = layers::given(value, text, origin, &|| full(key.name))?;
            (key.set)(&mut settings, &given).map_err(|expected| ConfigError::Value {
                origin: origin.clone(),
                setting: full(key.name),
                expected,
                // A URL may have a password.
                got: if key.name == "url" { "something else".to_owned() } else { given.to_string() },
            })?;
        }
        let Some((key, expected)) = (self.find_missing)(&settings) else { return Ok(settings) };
        let (setting, expected, got) = (full(key), expected.to_owned(), "nothing".to_owned());
        Err(ConfigError::Value { origin, setting, expected, got })
    }

    /// Formats subtables as in a configuration file.
    pub(super) fn to_toml(&self, all: &[T]) -> String {
        let mut text = String::new();
        for settings in all {
            // TOML would read a name with a dot as two keys.
            let name = (self.name_of)(settings);
            let name = if name.contains('.') { quoted(name) } else { name.to_owned() };
            text += &format!("\n[{}.{name}]\n", self.name);
            for key in self.keys {
                if let Some(value) = (key.show)(settings) {
                    text += &format!("{} = {value}\n", key.name);
                }
            }
        }
        text
    }
}

pub(super) fn path(given: &Given) -> Result<PathBuf, String> {
    filled(given, "the path of a file").map(Into::into)
}

pub(super) fn shown_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}
