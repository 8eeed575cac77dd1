//! The keys of encryption at rest.

use posthouse_storage::encryption::SmallFile;
use posthouse_storage::keys::Keyring;

use crate::broker::Broker;

impl Broker {
    /// The keys of its data directory, if that is encrypted.
    pub fn keys(&self) -> Option<&Keyring> {
        self.store().storage()?.messages.keys()
    }

    /// Whether its data directory is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.keys().is_some()
    }

    /// The file with the sessions of the web console, if it has a data directory.
    pub fn console_sessions(&self) -> Option<SmallFile> {
        Some(SmallFile::console_sessions(self.store().storage()?.path(), self.keys().cloned()))
    }
}
