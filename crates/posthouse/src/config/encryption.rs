//! `[encryption]`.

use std::path::PathBuf;

use posthouse_storage::keys::KeySource;

use crate::output::terminal::absolute;

/// Where the keys are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Encryption {
    pub(super) key_file: Option<PathBuf>,
    pub(super) key_command: Option<String>,
}

impl Encryption {
    /// Returns where the keys are; none if encryption is off.
    ///
    /// # Errors
    /// Both settings are given.
    pub(crate) fn source(&self) -> Result<Option<KeySource>, String> {
        match (&self.key_file, &self.key_command) {
            (Some(_), Some(_)) => Err("encryption: expected key_file or key_command, got both".to_owned()),
            (Some(file), None) => Ok(Some(KeySource::File(absolute(file)))),
            (None, command) => Ok(command.clone().map(KeySource::Command)),
        }
    }
}
