//! Checks the settings of encryption, backups and tiering, before any file is changed.

use posthouse_backup::target::Target;
use posthouse_storage::encryption::check_keys;
use posthouse_storage::keys::{KeySource, Keyring};
use posthouse_vhosts::database::check_encryptable;

use crate::cli::absolute;
use crate::config::{Settings, Storage};

/// Reads the keys, if encryption is on, and checks that they open the data directory.
pub(super) fn check(settings: &Settings) -> Result<Option<Keyring>, String> {
    let (source, backup) = (settings.encryption.source()?, &settings.backup);
    if backup.to.is_none() && (backup.every.is_some() || backup.keep.is_some()) {
        return Err("backup.to: expected a target for backup.every and backup.keep, got none".to_owned());
    }
    settings.s3.encryption()?;
    if settings.server.storage == Storage::Memory {
        return match source.is_some() || backup.to.is_some() {
            true => Err("server.storage: encryption and backups need \"log\", got \"memory\"".to_owned()),
            false if settings.tiering.to.is_some() => {
                Err("server.storage: tiering needs \"log\", got \"memory\"".to_owned())
            }
            false => Ok(None),
        };
    }
    let dir = absolute(&settings.server.data_dir);
    if let Some(to @ Target::Directory(path)) = &settings.tiering.to
        && path.starts_with(&dir)
    {
        return Err(format!("tiering.to: expected a place outside the data directory, got {to}"));
    }
    if let Some(KeySource::File(file)) = &source
        && file.canonicalize().is_ok_and(|file| dir.canonicalize().is_ok_and(|dir| file.starts_with(dir)))
    {
        return Err(format!(
            "encryption.key_file: expected a file outside the data directory, got {}",
            file.display()
        ));
    }
    let keys = source.as_ref().map(KeySource::load).transpose()?;
    check_keys(&dir, keys.as_ref()).map_err(|problem| problem.to_string())?;
    keys.as_ref().map_or(Ok(()), |_| check_encryptable(&dir))?;
    Ok(keys)
}
