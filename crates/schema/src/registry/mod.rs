//! The part of a catalog that Kafka's clients use: immutable schemas with ids, which are the versions of *subjects*.
//!
//! A [`Registry`] is an index of its [`records`], which may arrive in any order. A request changes nothing: it returns
//! the records to write, and the caller commits them unless another change has come first.

mod decoding;
mod deleting;
pub mod differences;
pub(crate) mod framed;
mod importing;
pub mod records;
pub mod refused;
pub mod registering;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

pub use decoding::{Decoder, PAYLOAD_BYTES_MAX};
pub use framed::{ID_HEADER, KEY_ID_HEADER, Subject, id_in};
use records::{Content, Key, Mode, Registered, Settings, Version, Write};
use refused::{Code, Refused, Result};

/// Whether this build has registries.
pub const IS_BUILT: bool = cfg!(feature = "formats");

/// Bytes of a registry's records.
pub const BYTES_MAX: usize = 32 << 20;

/// What a record takes in a document of definitions, besides its name and value.
const RECORD_BYTES: usize = 100;

/// The subjects and schemas of one virtual host.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    ids: BTreeMap<u32, Arc<Registered>>,
    /// No subject is empty.
    subjects: BTreeMap<Arc<str>, BTreeMap<u32, Version>>,
    settings: BTreeMap<String, Settings>,
    /// The ids with content, by fingerprint and by GUID. Imports may give one schema several.
    known_as: BTreeSet<(Arc<str>, u32)>,
    /// Ids with their subjects and versions.
    uses: BTreeSet<(u32, Arc<str>, u32)>,
    /// Ids with those that refer to them.
    referrers: BTreeSet<(u32, u32)>,
    bytes: usize,
    /// The ids whose schemas are deleted permanently, and the bytes of their records.
    tombstones: BTreeSet<u32>,
    tombstone_bytes: usize,
}

/// A version of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The subject.
    pub subject: &'a str,
    /// The version's number.
    pub number: u32,
    /// The id of its schema.
    pub id: u32,
    /// Whether it is soft-deleted.
    pub is_deleted: bool,
}

impl Registry {
    /// The GUID and the content of a schema.
    ///
    /// # Errors
    /// There is none with this id.
    pub fn schema(&self, id: u32) -> Result<(&str, &Content)> {
        let found = self.ids.get(&id).and_then(|it| Some((it.guid.as_str(), it.content.as_ref()?)));
        found.ok_or_else(Refused::no_schema)
    }

    /// The ids of the schemas with a GUID or a fingerprint.
    pub fn ids_of(&self, name: &str) -> impl Iterator<Item = u32> {
        self.known_as.range((name.into(), 0)..=(name.into(), u32::MAX)).map(|(_, id)| *id)
    }

    /// All subjects, including soft-deleted ones.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.subjects.keys().map(|subject| &**subject)
    }

    /// The versions of a subject, the oldest first.
    pub fn versions<'a>(
        &'a self,
        subject: &'a str,
        with_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = Entry<'a>> {
        let numbers = self.subjects.get(subject).into_iter().flat_map(BTreeMap::keys);
        numbers
            .filter_map(|number| self.entry(subject, *number))
            .filter(move |it| with_deleted || !it.is_deleted)
    }

    /// A version of a subject; without a number, the latest.
    ///
    /// # Errors
    /// There is no such subject or version.
    pub fn version<'a>(
        &'a self,
        subject: &'a str,
        number: Option<u32>,
        with_deleted: bool,
    ) -> Result<Entry<'a>> {
        let latest =
            self.versions(subject, with_deleted).next_back().ok_or_else(|| Refused::no_subject(subject))?;
        let Some(number) = number else { return Ok(latest) };
        let found = self.entry(subject, number).filter(|it| with_deleted || !it.is_deleted);
        found.ok_or_else(|| Code::NoVersion.because(format!("Version {number} not found.")))
    }

    fn entry<'a>(&self, subject: &'a str, number: u32) -> Option<Entry<'a>> {
        let Version { id, deleted } = *self.subjects.get(subject)?.get(&number)?;
        self.schema(id).is_ok().then_some(Entry { subject, number, id, is_deleted: deleted })
    }

    /// The versions that have a schema, including soft-deleted ones, by subject.
    pub fn uses(&self, id: u32) -> impl Iterator<Item = Entry<'_>> {
        let uses = self.uses.range((id, Arc::default(), 0)..).take_while(move |(found, ..)| *found == id);
        uses.filter_map(|(_, subject, number)| self.entry(subject, *number))
    }

    /// The ids of the schemas that refer to a version.
    pub fn referrers(&self, to: Entry<'_>, with_deleted: bool) -> impl Iterator<Item = u32> {
        self.referrers_of(to.id).filter(move |id| {
            self.ids[id].references().iter().any(|it| it.subject == to.subject && it.version == to.number)
                && self.uses(*id).any(|it| with_deleted || !it.is_deleted)
        })
    }

    fn referrers_of(&self, id: u32) -> impl Iterator<Item = u32> {
        self.referrers.range((id, 0)..=(id, u32::MAX)).map(|(_, referrer)| *referrer)
    }

    /// Whether one of the chosen subjects has a schema, or refers to it directly or through others.
    pub fn is_needed_by(&self, id: u32, is_chosen: &mut dyn FnMut(&str) -> bool) -> bool {
        let (mut seen, mut rest) = (BTreeSet::new(), vec![id]);
        while let Some(id) = rest.pop() {
            if self.uses(id).any(|it| is_chosen(it.subject)) {
                return true;
            }
            rest.extend(self.referrers_of(id).filter(|id| seen.insert(*id)));
        }
        false
    }

    /// What was set for a subject, or with an empty name for the registry.
    pub fn own_settings(&self, subject: &str) -> Settings {
        self.settings.get(subject).copied().unwrap_or_default()
    }

    /// A subject's settings, completed by those of the registry.
    pub fn settings(&self, subject: &str) -> Settings {
        let (own, all) = (self.own_settings(subject), self.own_settings(""));
        Settings {
            compatibility: own.compatibility.or(all.compatibility),
            normalize: own.normalize.or(all.normalize),
            validate_new: own.validate_new.or(all.validate_new),
            mode: all.mode.filter(|mode| *mode == Mode::ReadonlyOverride).or(own.mode).or(all.mode),
        }
    }

    /// Replaces the settings of a subject, or with an empty name those of the registry.
    ///
    /// # Errors
    /// It is read-only, or the registry is full. Unless forced, an import cannot begin where there are versions.
    pub fn configure(&self, subject: &str, new: Settings, is_forced: bool) -> Result<Vec<Write>> {
        let old = self.own_settings(subject);
        if (Settings { mode: old.mode, ..new }) != old {
            self.check_writable(subject)?;
        }
        let is_used =
            |it: &&str| (subject.is_empty() || *it == subject) && self.version(it, None, false).is_ok();
        if new.mode == Some(Mode::Import)
            && self.settings(subject).mode != new.mode
            && !is_forced
            && let Some(used) = self.subjects().find(is_used)
        {
            let why = format!("expected no versions before an import, got some in '{used}'; use force=true");
            return Err(Code::NotPermitted.because(why));
        }
        let key = Key::Settings(subject);
        let writes = vec![if new == Settings::default() { key.remove() } else { key.put(new) }];
        // A full registry must be able to leave the mode that prevents deletions.
        if self.settings.contains_key(subject) { Ok(writes) } else { self.if_room(writes) }
    }

    fn check_writable(&self, subject: &str) -> Result<()> {
        match self.settings(subject).mode.unwrap_or_default() {
            Mode::Readwrite | Mode::Import => Ok(()),
            _ => {
                Err(Code::NotPermitted.because("expected the mode READWRITE or IMPORT, got a read-only one"))
            }
        }
    }

    /// The number of schemas, and the bytes that count against [`BYTES_MAX`].
    pub fn usage(&self) -> (usize, usize) {
        (self.ids.len() - self.tombstones.len(), self.bytes - self.tombstone_bytes)
    }

    /// Makes room for records by removing the oldest tombstones. The highest id stays, because new ids follow it.
    fn if_room(&self, mut writes: Vec<Write>) -> Result<Vec<Write>> {
        let added: usize = writes.iter().map(|(name, value)| bytes_of(name, value.as_ref())).sum();
        let mut excess = if added > 0 { (self.bytes + added).saturating_sub(BYTES_MAX) } else { 0 };
        let mut oldest = self.tombstones.range(..self.ids.last_key_value().map_or(0, |(id, _)| *id));
        let written: BTreeSet<String> = writes.iter().map(|(name, _)| name.clone()).collect();
        while excess > 0
            && let Some(key) = oldest.next().map(|id| Key::Id(*id))
        {
            let name = key.to_string();
            if !written.contains(&name) {
                excess = excess.saturating_sub(bytes_of(&name, self.record(key).as_ref()));
                writes.push(key.remove());
            }
        }
        if excess > 0 {
            let why = format!("the registry would exceed {BYTES_MAX} bytes; delete versions permanently");
            return Err(Code::TooLarge.because(why));
        }
        Ok(writes)
    }

    /// Takes note of a record that was written or removed. One that cannot be read counts as removed.
    pub(crate) fn apply(&mut self, name: &str, value: Option<&Value>) {
        let Some(key) = Key::read(name) else { return };
        let before = bytes_of(name, self.record(key).as_ref());
        match key {
            Key::Id(id) => self.set_id(id, value.and_then(|it| Registered::deserialize(it).ok())),
            Key::Version(subject, number) => {
                self.set_version(subject.into(), number, value.and_then(|it| Version::deserialize(it).ok()));
            }
            Key::Settings(subject) => {
                self.settings.remove(subject);
                let new = value.and_then(|it| Settings::deserialize(it).ok());
                self.settings.extend(new.map(|new| (subject.to_owned(), new)));
            }
        }
        let after = bytes_of(name, self.record(key).as_ref());
        self.bytes = self.bytes - before + after;
        let Key::Id(id) = key else { return };
        if self.tombstones.remove(&id) {
            self.tombstone_bytes -= before;
        }
        if self.ids.get(&id).is_some_and(|it| it.content.is_none()) {
            self.tombstones.insert(id);
            self.tombstone_bytes += after;
        }
    }

    fn record(&self, key: Key<'_>) -> Option<Value> {
        Some(match key {
            Key::Id(id) => json!(**self.ids.get(&id)?),
            Key::Version(subject, number) => json!(self.subjects.get(subject)?.get(&number)?),
            Key::Settings(subject) => json!(self.settings.get(subject)?),
        })
    }

    fn set_id(&mut self, id: u32, new: Option<Registered>) {
        let names = |it: &Registered| [&it.fingerprint, &it.guid].map(|name| (Arc::from(name.as_str()), id));
        if let Some(old) = self.ids.remove(&id) {
            names(&old).iter().for_each(|name| _ = self.known_as.remove(name));
            old.references().iter().for_each(|to| _ = self.referrers.remove(&(to.id, id)));
        }
        let Some(new) = new else { return };
        if new.content.is_some() {
            self.known_as.extend(names(&new));
        }
        self.referrers.extend(new.references().iter().map(|to| (to.id, id)));
        self.ids.insert(id, Arc::new(new));
    }

    fn set_version(&mut self, subject: Arc<str>, number: u32, new: Option<Version>) {
        let versions = self.subjects.entry(subject.clone()).or_default();
        if let Some(old) = versions.remove(&number) {
            self.uses.remove(&(old.id, subject.clone(), number));
        }
        if let Some(new) = new {
            versions.insert(number, new);
            self.uses.insert((new.id, subject, number));
        } else if versions.is_empty() {
            self.subjects.remove(&subject);
        }
    }
}

fn bytes_of(name: &str, value: Option<&Value>) -> usize {
    value.map_or(0, |value| RECORD_BYTES + name.len() + value.to_string().len())
}

/// Reads the name of a subject, which may begin with that of the default context.
///
/// # Errors
/// It is empty or too long, has control characters, or names another context.
pub fn subject_in(name: &str) -> Result<&str> {
    const NAME_BYTES_MAX: usize = 512;
    let subject = name.strip_prefix(":.:").unwrap_or(name);
    if subject.starts_with(":.") {
        return Err(
            Code::InvalidSubject.because("contexts are not supported; each virtual host has a registry")
        );
    }
    if !(1..=NAME_BYTES_MAX).contains(&subject.len()) || subject.contains(char::is_control) {
        let why = format!("expected a subject of 1 to {NAME_BYTES_MAX} bytes without control characters");
        return Err(Code::InvalidSubject.because(why));
    }
    Ok(subject)
}
