//! Replaces all data that is in the clear or under an older key, while the store is in use.
//!
//! Nothing is changed in place. Blocks are copied as compaction does it, the log's files are removed once a checkpoint
//! has released them, and the definitions get a new file. So the argument of the parent module holds at every moment.
//! Only when nothing older is left does the list of keys lose its older entries.

use std::collections::{BTreeMap, HashSet};
use std::io::ErrorKind;

use super::cycle::QueueOwner;
use super::{MessageStore, NO_QUEUE, OpenError, Storage};
use crate::checkpoint;
use crate::corrupt::io;
use crate::encryption::{KeysInUse, SmallFile};
use crate::error::StorageError;
use crate::keys::{KeyId, Keyring};
use crate::segment::Class;

/// Bytes of segment files from which on a turn takes no further one. They are on the disk twice until it ends.
const TURN_BYTES: u64 = 256 << 20;

/// How much of a data directory needs a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyUsage {
    /// None for data in the clear.
    pub key: Option<KeyId>,
    /// Bytes of files. Files of the log that may hold older data count for the oldest key.
    pub bytes: u64,
}

impl Storage {
    /// Takes the next steps of a rotation, if one is under way. Returns the bytes of messages that they have copied.
    ///
    /// # Errors
    /// As [`MessageStore::checkpoint`], and when the definitions cannot be copied, which may be tried again.
    pub fn rotate(&self, owner: &dyn QueueOwner) -> Result<u64, OpenError> {
        let Some(keys) = self.messages.keys().filter(|_| self.messages.is_rotating()) else { return Ok(0) };
        let key = keys.newest();
        self.meta.seal_with(key.clone())?;
        let sessions = SmallFile::console_sessions(self.path(), Some(keys.clone()));
        sessions.seal_again().map_err(io("replace", sessions.path()))?;
        Ok(self.messages.rotate_to(owner, key.id())?)
    }

    /// Returns what the directory needs, oldest first; the last key is that of new data. Empty without encryption.
    pub fn key_usage(&self) -> Vec<KeyUsage> {
        let KeysInUse(keys) = self.messages.keys_in_use.lock().clone();
        let (Some(&oldest), Some(&newest)) = (keys.first(), keys.last()) else { return Vec::new() };
        let mut bytes: BTreeMap<_, _> = self.messages.segments.bytes_by_key();
        let (log, retired) = (self.messages.wal.total_bytes(), self.messages.wal.retired_bytes());
        let meta = self.dir.meta_file().metadata().map_or(0, |file| file.len());
        for (key, more) in [(oldest, retired), (newest, log.saturating_sub(retired)), (self.meta.key(), meta)]
        {
            *bytes.entry(key).or_default() += more;
        }
        keys.into_iter().map(|key| KeyUsage { key, bytes: bytes.get(&key).copied().unwrap_or(0) }).collect()
    }
}

impl MessageStore {
    /// Returns the keys, if it is encrypted.
    pub fn keys(&self) -> Option<&Keyring> {
        self.disk.keys()
    }

    /// Returns whether some data may be in the clear or under an older key.
    pub fn is_rotating(&self) -> bool {
        self.keys_in_use.lock().is_rotating()
    }

    /// Seals new data with the newest of these keys from now on, and begins a rotation if that is another one.
    ///
    /// # Errors
    /// They lack a key that is still needed, or the list of keys cannot be written. The former keys stay in force.
    pub fn change_keys(&self, next: &Keyring) -> Result<(), StorageError> {
        let keys = self.keys().ok_or_else(|| StorageError::NoKeys { dir: self.dir.clone() })?;
        let _between = self.between_cycles()?;
        let (in_use, newest) = (KeysInUse::admit(&*self.disk, &self.dir, next)?, next.newest().id());
        let is_another = keys.newest().id() != newest;
        keys.adopt(next);
        if is_another {
            self.segments.change_key(newest);
            self.wal.retire_files();
        }
        *self.keys_in_use.lock() = in_use;
        Ok(())
    }

    /// As [`Storage::rotate`], for the messages, once everything else has this key.
    pub(super) fn rotate_to(&self, owner: &dyn QueueOwner, key: KeyId) -> Result<u64, StorageError> {
        let mut progress = self.between_cycles()?;
        if !self.is_rotating() || self.keys().is_none_or(|keys| keys.newest().id() != key) {
            return Ok(0);
        }
        let is_last = self.wal.retired_bytes() == 0
            && self.segments.bytes_by_key().into_iter().all(|(of, bytes)| of == Some(key) || bytes == 0);
        let mut copied = 0;
        for class in [Class::Durable, Class::Transient] {
            let mut bytes = 0;
            let files = self.segments.without_key(class, key).into_iter();
            let files = files.take_while(|(_, size)| {
                bytes += size;
                bytes - size < TURN_BYTES
            });
            let rewritten =
                self.rewrite_files(owner, class, &files.map(|(file, _)| file).collect::<HashSet<_>>())?;
            rewritten.damages.iter().for_each(|damage| tracing::error!(%damage, "damage found"));
            copied += rewritten.bytes;
        }
        if is_last {
            checkpoint::wipe_reserved(&*self.disk, &self.dir)?;
        }
        // The log leaves a retired file with its next record.
        self.wal.stage().queue_deleted(NO_QUEUE);
        let target = self.wal.appended();
        self.wal.sync_unless_stuck(target)?;
        self.cycle_to(owner, self.wal.durable().min(target), false, &mut progress)?;
        if is_last {
            self.end_rotation(key)?;
        }
        Ok(copied)
    }

    /// Removes the last traces of older data, after a checkpoint that was written into wiped space.
    fn end_rotation(&self, key: KeyId) -> Result<(), StorageError> {
        let (disk, quarantine) = (&*self.disk, self.dir.join("wal/quarantine"));
        checkpoint::wipe_reserved(disk, &self.dir)?;
        let damaged = match disk.list(&quarantine) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(io("list", &quarantine))?,
        };
        for path in damaged.iter().map(|name| quarantine.join(name)) {
            tracing::warn!(path = %path.display(), "deleting damaged bytes that are not under the newest key");
            disk.remove(&path).and_then(|()| disk.sync_dir(&quarantine)).map_err(io("delete", &path))?;
        }
        for dir in ["wal", "segments", "spill"].map(|name| self.dir.join(name)) {
            disk.sync_dir(&dir).map_err(io("sync", &dir))?;
        }
        let in_use = KeysInUse(vec![Some(key)]);
        in_use.write(disk, &self.dir)?;
        *self.keys_in_use.lock() = in_use;
        Ok(())
    }
}
