//! Merges exported records into a registry. Ids and versions that it has keep their meaning.

use serde::Deserialize;
use serde_json::Value;

use super::records::{Key, Registered, Settings, Version, Write};
use super::{BYTES_MAX, Registry, subject_in};
use crate::formats::registered;

impl Registry {
    /// Returns those of the records that add something.
    ///
    /// # Errors
    /// One is malformed, contradicts the registry, or needs a record that is missing; or there is no room.
    pub fn import(&self, records: &[(&str, &Value)]) -> Result<Vec<Write>, String> {
        let (mut after, mut writes) = (self.clone(), Vec::new());
        for &(name, value) in records {
            if after.lacks(name, value).map_err(|why| format!("'{name}': {why}"))? {
                after.apply(name, Some(value));
                writes.push((name.to_owned(), Some(value.clone())));
            }
        }
        for (name, _) in &writes {
            let is_whole = match Key::read(name) {
                Some(Key::Version(subject, number)) => after.entry(subject, number).is_some(),
                Some(Key::Id(id)) => after.ids[&id]
                    .references()
                    .iter()
                    .all(|to| after.entry(&to.subject, to.version).is_some_and(|found| found.id == to.id)),
                _ => true,
            };
            if !is_whole {
                return Err(format!("'{name}': a schema that it needs is missing"));
            }
        }
        // Changed settings can take a full registry beyond its limit, and its export must still be accepted.
        if self.ids.is_empty() && after.bytes <= BYTES_MAX + BYTES_MAX / 4 {
            return Ok(writes);
        }
        self.if_room(writes).map_err(|refused| refused.message)
    }

    /// Checks records before they are written in a cluster that may have a node of release 0.4.
    ///
    /// # Errors
    /// That node could not compile one of the schemas, or would disregard a record of settings.
    pub fn check_for_release_0_4(&self, writes: &[Write]) -> Result<(), String> {
        let mut after = self.clone();
        writes.iter().for_each(|(name, value)| after.apply(name, value.as_ref()));
        let is_new =
            |content| after.imports(content).is_ok_and(|it| !registered::is_standard(&it.with(content)));
        let new = writes.iter().find_map(|(name, _)| match Key::read(name)? {
            Key::Id(id) => {
                is_new(after.schema(id).ok()?.1).then_some("a schema that deviates from its standard")
            }
            Key::Settings(subject) => {
                after.own_settings(subject).validate_new.and(Some("validateNewSchemas"))
            }
            Key::Version(..) => None,
        });
        new.map_or(Ok(()), |what| Err(format!("{what} needs release 0.5; upgrade and start all nodes")))
    }

    fn lacks(&self, name: &str, value: &Value) -> Result<bool, Box<dyn std::error::Error>> {
        match Key::read(name).ok_or("expected id/ID, version/NUMBER/SUBJECT or settings/SUBJECT")? {
            Key::Id(id) => {
                let new = Registered::deserialize(value)?;
                self.check_identity(id, &new.fingerprint, &new.guid).map_err(|refused| refused.message)?;
                Ok(self.ids.get(&id).is_none_or(|old| old.content.is_none() && new.content.is_some()))
            }
            Key::Version(subject, number) => {
                subject_in(subject).map_err(|refused| refused.message)?;
                let new = Version::deserialize(value)?;
                match self.subjects.get(subject).and_then(|versions| versions.get(&number)) {
                    Some(old) if old.id != new.id => {
                        Err(format!("expected the id {}, got {}", old.id, new.id).into())
                    }
                    old => Ok(old.is_none()),
                }
            }
            Key::Settings(subject) => Ok(Settings::deserialize(value)? != self.own_settings(subject)),
        }
    }
}
