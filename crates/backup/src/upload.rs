//! Writes one backup: first the objects that the target lacks, then the manifest.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_storage::keys::{Key, Keyring, SEAL_BYTES};

use crate::locks::{self, Lock};
use crate::manifest::{Manifest, Piece};
use crate::objects::{self, Digest};
use crate::repository::{Repository, manifest_path};
use crate::store::Writing;
use crate::target::Target;
use crate::{Error, Result};

/// Pieces that are being written while the next is read.
const WRITING_MAX: usize = 2;

/// How long a backup waits for a pruning, and how often it looks.
const PRUNING_TIME: Duration = locks::LIFETIME.saturating_mul(10);
const PAUSE: Duration = Duration::from_millis(200);

/// How often the lock may run out while the manifest is written.
const MANIFEST_ATTEMPTS: u32 = 3;

/// A backup that is being written. Dropping it leaves objects that a later one uses, or a pruning deletes.
pub struct Upload<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) lock: Lock,
    /// Whether this backup has written a hold on tiered objects.
    pub(crate) has_hold: bool,
    key: Option<Arc<Key>>,
    /// The sizes of the objects that the target had at the beginning.
    present: HashMap<String, u64>,
    /// The objects that this backup has checked or written, or is writing.
    added: HashSet<String>,
    /// With the bytes of each piece, and of its object.
    writing: VecDeque<(Writing, u64, u64)>,
    done_bytes: u64,
    written_bytes: u64,
}

impl Repository {
    /// Begins a backup. No other process may run under the name `writer`.
    ///
    /// # Errors
    /// The target cannot be written.
    pub fn upload(&self, writer: &str) -> Result<Upload<'_>> {
        let lock = Lock::take(&self.store, locks::BACKUP, writer)?;
        self.await_pruning(&lock)?;
        let (key, present) = (self.keys.as_ref().map(Keyring::newest), self.objects()?);
        let (added, writing, has_hold, done_bytes, written_bytes) = Default::default();
        Ok(Upload {
            repository: self,
            lock,
            has_hold,
            key,
            present,
            added,
            writing,
            done_bytes,
            written_bytes,
        })
    }

    /// After this no object is deleted while the lock is held.
    fn await_pruning(&self, lock: &Lock) -> Result<()> {
        let since = Instant::now();
        while lock.sees(locks::PRUNING)? {
            if since.elapsed() > PRUNING_TIME {
                return Err(Error(format!("{} is being pruned", self.target)));
            }
            self.store.pause(PAUSE)?;
        }
        Ok(())
    }

    /// The sizes of all objects, by name.
    pub(crate) fn objects(&self) -> Result<HashMap<String, u64>> {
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

    /// Adds a piece of this hash and length. Only if the target lacks it or has it damaged, `read` appends its
    /// bytes to a buffer. Returns none if those do not have the hash.
    ///
    /// # Errors
    /// `read` fails, or an earlier piece cannot be written.
    pub fn add(
        &mut self,
        digest: Digest,
        bytes: u64,
        read: impl FnOnce(&mut Vec<u8>) -> Result<()>,
    ) -> Result<Option<Piece>> {
        let piece = digest.object(bytes, self.key.as_deref());
        if self.added.contains(&piece.name) || self.is_stored(&piece) {
            self.added.insert(piece.name.clone());
            self.done_bytes += bytes;
            return Ok(Some(piece));
        }
        let mut buffer = Vec::with_capacity(bytes as usize + SEAL_BYTES);
        read(&mut buffer)?;
        if Digest::of(&buffer) != digest {
            return Ok(None);
        }
        self.key.iter().for_each(|key| key.seal(piece.name.as_bytes(), &mut buffer, 0));
        self.wait_until(WRITING_MAX - 1)?;
        let writing = self.repository.store.begin_put(&objects::path(&piece.name), buffer);
        self.writing.push_back((writing, bytes, piece.bytes));
        self.added.insert(piece.name.clone());
        Ok(Some(piece))
    }

    /// An object in a directory is read, or one flipped bit would spoil all later backups. S3 checks its own copies.
    fn is_stored(&self, piece: &Piece) -> bool {
        self.present.get(&piece.name) == Some(&piece.bytes)
            && (matches!(self.repository.target, Target::S3 { .. })
                || self.repository.read(piece, self.key.as_deref()).is_ok())
    }

    /// Returns the bytes of the added pieces that the target has by now, and those of the new objects among them.
    pub fn progress(&self) -> (u64, u64) {
        (self.done_bytes, self.written_bytes)
    }

    fn wait_until(&mut self, writing: usize) -> Result<()> {
        while self.writing.len() > writing
            && let Some((oldest, piece, object)) = self.writing.pop_front()
        {
            self.repository.store.finish(oldest)?;
            (self.done_bytes, self.written_bytes) = (self.done_bytes + piece, self.written_bytes + object);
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
        for _ in 0..MANIFEST_ATTEMPTS {
            // A pruning may have begun while the lock was out of date.
            if !self.lock.is_held() {
                self.lock.take_again()?;
                self.repository.await_pruning(&self.lock)?;
                self.check_hold(manifest)?;
            }
            let present = self.repository.objects()?;
            if let Some(lost) = manifest.pieces().find(|piece| present.get(&piece.name) != Some(&piece.bytes))
            {
                return Err(Error(format!(
                    "{target}/{} was deleted during the backup",
                    objects::path(&lost.name)
                )));
            }
            let bytes = manifest.encode().map_err(|error| Error(error.to_string()))?;
            if store.put_while(&manifest_path(&manifest.id), bytes, &|| self.lock.is_held())? {
                self.keep_hold(manifest);
                return Ok(());
            }
        }
        Err(Error(format!("{target} answers too slowly to keep a lock there")))
    }
}
