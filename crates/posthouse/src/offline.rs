//! The settings of commands that work on files and need no running broker.

use std::path::PathBuf;

use posthouse_storage::keys::{KeySource, Keyring};

use crate::config::{self, Settings};
use crate::output::terminal::absolute;

/// Where the keys and the settings for S3 come from.
#[derive(clap::Args, Debug)]
pub(crate) struct OfflineArgs {
    /// The broker's configuration file, for its settings of encryption and S3
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) config: Option<PathBuf>,
    /// File with the keys of encrypted data, instead of those of the configuration
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) key_file: Option<PathBuf>,
}

impl OfflineArgs {
    /// Words an error of the storage, whose advice on keys is meant for a broker, for the user of a command.
    pub(crate) fn explain(&self, problem: &impl ToString) -> String {
        let text = problem.to_string();
        match self.key_file {
            Some(_) => text.replace("check encryption.key_file", "check --key-file"),
            None => text
                .replace("set encryption.key_file or encryption.key_command", "add --key-file or --config"),
        }
    }

    /// Reads the settings, and the keys if there are any.
    pub(crate) fn load(&self) -> Result<(Settings, Option<Keyring>), String> {
        let loaded =
            config::load(self.config.as_deref(), std::env::vars_os(), Vec::new(), config::Machine::detect());
        let settings = loaded.map_err(|error| error.to_string())?.settings;
        let source = match &self.key_file {
            Some(file) => Some(KeySource::File(absolute(file))),
            None => settings.encryption.source()?,
        };
        Ok((settings, source.as_ref().map(KeySource::load).transpose()?))
    }
}
