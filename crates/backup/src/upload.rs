//! Writes one backup: first the objects that the target lacks, then the manifest.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_storage::keys::{Key, Keyring, SEAL_BYTES};

use crate::locks::{self, Lock};
use crate::manifest::{Manifest, Piece};
use crate::objects::{self, Digest};
use crate::repository::{Repository, manifest_path};
use crate::store::Writing;
use crate::{Error, Result};

/// Pieces that are being written while the next is read.
const WRITING_MAX: usize = 2;

/// How long a backup waits for a pruning, and how often it looks.
const PRUNING_TIME: Duration = locks::LIFETIME.saturating_mul(10);
const PAUSE: Duration = Duration::from_millis(200);

/// A backup that is being written. Dropping it leaves objects that a later one uses, or a pruning deletes.
pub struct Upload<'a> {
    repository: &'a Repository,
    lock: Lock,
    key: Option<Arc<Key>>,
    /// The sizes of the objects that the target has, or is getting.
    present: HashMap<String, u64>,
    writing: VecDeque<Writing>,
    written_bytes: u64,
}

impl Repository {
    /// Begins a backup. No other process may run under the name `writer`.
    ///
    /// # Errors
    /// The target cannot be written.
    pub fn upload(&self, writer: &str) -> Result<Upload<'_>> {
        let (name, since) = (format!("{}{writer}", locks::BACKUP), Instant::now());
        let lock = Lock::take(&self.store, name)?;
        while lock.sees(locks::PRUNING)? {
            if since.elapsed() > PRUNING_TIME {
                return Err(Error(format!("{} is being pruned", self.target)));
            }
            std::thread::sleep(PAUSE);
        }
        let (key, present) = (self.keys.as_ref().map(Keyring::newest), self.objects()?);
        Ok(Upload { repository: self, lock, key, present, writing: VecDeque::new(), written_bytes: 0 })
    }

    fn objects(&self) -> Result<HashMap<String, u64>> {
        Ok(self.store.list(objects::FOLDER)?.into_iter().map(|object| (object.name, object.bytes)).collect())
    }
}

impl Upload<'_> {
    /// Whether another backup is being written to the target.
    ///
    /// # Errors
    /// The target cannot be listed.
    pub fn has_rival(&self) -> Result<bool> {
        self.lock.sees(locks::BACKUP)
    }

    /// Adds a piece of this hash and length. Only if the target lacks it, `read` appends its bytes to a buffer.
    ///
    /// # Errors
    /// `read` fails, or an earlier piece cannot be written.
    pub fn add(
        &mut self,
        digest: Digest,
        bytes: u64,
        read: impl FnOnce(&mut Vec<u8>) -> Result<()>,
    ) -> Result<Piece> {
        let piece = digest.object(bytes, self.key.as_deref());
        if self.present.get(&piece.name) == Some(&piece.bytes) {
            return Ok(piece);
        }
        let mut buffer = Vec::with_capacity(bytes as usize + SEAL_BYTES);
        read(&mut buffer)?;
        self.key.iter().for_each(|key| key.seal(piece.name.as_bytes(), &mut buffer, 0));
        self.wait_until(WRITING_MAX - 1)?;
        self.writing.push_back(self.repository.store.begin_put(&objects::path(&piece.name), buffer));
        self.present.insert(piece.name.clone(), piece.bytes);
        self.written_bytes += piece.bytes;
        Ok(piece)
    }

    /// Returns the bytes of new objects so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    fn wait_until(&mut self, writing: usize) -> Result<()> {
        while self.writing.len() > writing
            && let Some(oldest) = self.writing.pop_front()
        {
            self.repository.store.finish(oldest)?;
        }
        Ok(())
    }

    /// Completes a manifest with the key and the bytes written, and writes it. Only now does the backup exist.
    ///
    /// # Errors
    /// The target cannot be written, or lacks one of the objects.
    pub fn finish(mut self, manifest: &mut Manifest) -> Result<()> {
        self.wait_until(0)?;
        let (Repository { store, target, .. }, key) =
            (self.repository, self.key.as_ref().map(|key| key.id().to_string()));
        manifest.keys.extend(key.clone());
        manifest.keys.sort_unstable();
        manifest.keys.dedup();
        (manifest.key, manifest.written_bytes) = (key, self.written_bytes);
        // A pruning may have begun while the lock was out of date.
        if !self.lock.is_held() && self.lock.sees(locks::PRUNING)? {
            return Err(Error(format!("{target} was out of reach for a minute, and is being pruned")));
        }
        let present = self.repository.objects()?;
        if let Some(lost) = manifest.pieces().find(|piece| present.get(&piece.name) != Some(&piece.bytes)) {
            return Err(Error(format!(
                "{target}/{} was deleted during the backup",
                objects::path(&lost.name)
            )));
        }
        store.put(&manifest_path(&manifest.id), manifest.encode().map_err(|error| Error(error.to_string()))?)
    }
}
