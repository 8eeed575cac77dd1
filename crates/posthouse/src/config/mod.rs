//! Settings: defaults, overridden by a TOML file, by the environment, by flags.
//!
//! ```text
//! default  <  --config FILE  <  POSTHOUSE__SECTION__KEY  <  --flag
//! ```
//! All layers use one table of fields ([`fields`]), so every setting exists in the file and in the environment.

mod bridges;
mod cluster;
mod error;
mod fields;
mod layers;
mod oauth2;
mod profile;
mod settings;
mod system;
#[cfg(test)]
mod tests;
mod units;

use std::ffi::OsString;
use std::path::Path;

#[cfg(feature = "cluster")]
pub(crate) use cluster::Cluster;
pub(crate) use error::ConfigError;
pub(crate) use layers::Flag;
pub(crate) use settings::{Amqp, LogFormat, LoginName, Profile, Settings, Storage, TlsVersion, Verify};
pub(crate) use system::Machine;

use crate::parts;
use error::Origin;
use fields::FIELDS;

/// Settings and where each came from.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// The effective values.
    pub(crate) settings: Settings,
    /// Variables that probably were meant to be settings, one line each.
    pub(crate) warnings: Vec<String>,
    origins: Vec<Origin>,
}

/// Reads every layer. The error is the first one in the lowest layer that has any.
pub(crate) fn load(
    file: Option<&Path>,
    env: impl Iterator<Item = (OsString, OsString)>,
    flags: Vec<Flag>,
    machine: Machine,
) -> Result<Loaded, ConfigError> {
    let env: Vec<_> = env.collect();
    let mut loaded = Loaded {
        settings: Settings::new(machine),
        warnings: layers::near_misses(env.iter().filter_map(|(name, _)| name.to_str())),
        origins: vec![Origin::Default; FIELDS.len()],
    };
    let (mut given, bridges) = file.map(layers::from_file).transpose()?.unwrap_or_default();
    loaded.settings.bridges = bridges;
    given.extend(layers::from_env(env.into_iter())?);
    given.extend(layers::from_flags(flags)?);
    for one in given {
        let field = &FIELDS[one.field];
        (field.set)(&mut loaded.settings, &one.value).map_err(|expected| ConfigError::Value {
            origin: one.origin.clone(),
            setting: field.name(),
            expected,
            got: if field.secret { "something else".into() } else { one.value.to_string() },
        })?;
        loaded.origins[one.field] = one.origin;
    }
    refuse_absent(&loaded, &Settings::new(machine))?;
    profile::apply(&mut loaded)?;
    Ok(loaded)
}

/// Refuses settings of features that this build lacks, unless they have their default values.
fn refuse_absent(loaded: &Loaded, defaults: &Settings) -> Result<(), ConfigError> {
    for (field, origin) in FIELDS.iter().zip(&loaded.origins) {
        if let Some(why) = parts::refuse_section(field.section)
            && (field.show)(&loaded.settings) != (field.show)(defaults)
        {
            return Err(ConfigError::Absent { origin: origin.clone(), setting: field.name(), why });
        }
    }
    Ok(())
}

impl Loaded {
    /// Returns whether a layer above the defaults sets this setting.
    pub(crate) fn is_set(&self, section: &str, key: &str) -> bool {
        *self.origin(section, key) != Origin::Default
    }

    /// Returns the origin of a setting's value.
    fn origin(&self, section: &str, key: &str) -> &Origin {
        let mut fields = FIELDS.iter().zip(&self.origins);
        let found = fields.find(|(field, _)| (field.section, field.key) == (section, key));
        found.map_or(&Origin::Default, |(_, origin)| origin)
    }

    /// Returns the effective settings as a configuration file without secrets; each line names the origin of its value.
    pub(crate) fn to_toml(&self) -> String {
        let mut text = String::new();
        let mut section = "";
        for (field, origin) in FIELDS.iter().zip(&self.origins) {
            if field.section != section {
                let gap = if section.is_empty() { "" } else { "\n" };
                text += &format!("{gap}[{}]\n", field.section);
                section = field.section;
            }
            let key = field.key;
            let line = if field.secret && *origin != Origin::Default {
                format!("# {key} is set and not shown")
            } else {
                format!("{key} = {}", (field.show)(&self.settings))
            };
            text += &format!("{line:<44} # {origin}; {}\n", field.doc);
        }
        text += &bridges::to_toml(&self.settings.bridges);
        let memory = &self.settings.memory;
        let mib = |bytes: u64| format!("{} MiB", bytes >> 20);
        let (total, budget, watermark) =
            (mib(memory.total), mib(memory.budget_bytes()), mib(memory.watermark_bytes()));
        text += &format!("\n# Memory found: {total}; budget {budget}, watermark {watermark}\n");
        for warning in &self.warnings {
            text += &format!("# Warning: {warning}\n");
        }
        text
    }
}
