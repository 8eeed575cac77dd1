//! Reads the backups of a target.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use posthouse_storage::keys::{Key, KeyId, Keyring};

use crate::manifest::{Manifest, Piece};
use crate::store::Store;
use crate::target::{S3Settings, Target};
use crate::{Error, Purpose, Result, objects};

const FOLDER: &str = "backups";
const ENDING: &str = ".json";

/// An open target.
pub struct Repository {
    pub(crate) store: Arc<Store>,
    pub(crate) target: Target,
    pub(crate) keys: Option<Keyring>,
    pub(crate) s3: S3Settings,
    /// See [`Self::with_tier`].
    pub(crate) tier: Option<Target>,
}

pub(crate) fn manifest_path(id: &str) -> String {
    format!("{FOLDER}/{id}{ENDING}")
}

impl Repository {
    /// Opens a target that exists. `keys` are for encrypted backups.
    ///
    /// # Errors
    /// The directory is missing, or the settings for S3 are incomplete.
    pub fn open(target: &Target, s3: &S3Settings, keys: Option<Keyring>) -> Result<Self> {
        Self::new(target, s3, keys, false)
    }

    /// As [`Self::open`], but makes a missing directory. New backups are sealed with the newest of the keys.
    ///
    /// # Errors
    /// That fails, or the settings for S3 are incomplete.
    pub fn create(target: &Target, s3: &S3Settings, keys: Option<Keyring>) -> Result<Self> {
        Self::new(target, s3, keys, true)
    }

    fn new(target: &Target, s3: &S3Settings, keys: Option<Keyring>, creates: bool) -> Result<Self> {
        let store = Arc::new(Store::open(target, s3, Purpose::Backups, creates)?);
        Ok(Self { store, target: target.clone(), keys, s3: s3.clone(), tier: None })
    }

    /// Makes every wait for the target fail soon after this flag is set.
    pub fn cancel_by(&self, flag: Arc<AtomicBool>) {
        self.store.cancel_by(flag);
    }

    /// Tells `watcher` why requests to the target are being repeated, and gives it none when one has got through.
    pub fn report_delays(&self, watcher: impl Fn(Option<&str>) + Send + Sync + 'static) {
        self.store.report_delays(Box::new(watcher));
    }

    /// Returns the ids of the backups, oldest first.
    ///
    /// # Errors
    /// The target cannot be listed.
    pub fn ids(&self) -> Result<Vec<String>> {
        let names = self.store.list(FOLDER)?.into_iter();
        let mut ids: Vec<_> =
            names.filter_map(|file| Some(file.name.strip_suffix(ENDING)?.to_owned())).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Reads a manifest.
    ///
    /// # Errors
    /// It is missing, damaged, or of a newer version.
    pub fn manifest(&self, id: &str) -> Result<Manifest> {
        let path = manifest_path(id);
        Manifest::decode(&self.store.get(&path)?)
            .map_err(|problem| Error(format!("{}/{path} {problem}", self.target)))
    }

    /// Checks that all keys of a backup are there, and returns that of its objects.
    ///
    /// # Errors
    /// One is missing.
    pub fn key_of(&self, manifest: &Manifest) -> Result<Option<Arc<Key>>> {
        let find = |id: &String| {
            KeyId::parse(id).and_then(|id| self.keys.as_ref()?.get(id)).ok_or_else(|| {
                Error(format!(
                    "backup {} is encrypted and needs the key {id}: name its file with --key-file",
                    manifest.id
                ))
            })
        };
        manifest.keys.iter().try_for_each(|id| find(id).map(drop))?;
        manifest.key.as_ref().map(find).transpose()
    }

    /// Reads a piece, and checks it.
    ///
    /// # Errors
    /// Its object is missing or damaged.
    pub fn read(&self, piece: &Piece, key: Option<&Key>) -> Result<Vec<u8>> {
        let path = objects::path(&piece.name);
        let opened = objects::open(piece, self.store.get(&path)?, key);
        opened.ok_or_else(|| {
            Error(format!("{}/{path} is damaged: its content does not match its name", self.target))
        })
    }

    /// Reads all objects of a backup but those in `sound`, to which it adds the intact ones. Returns what is wrong.
    /// `progress` gets the size of each.
    pub fn verify(
        &self,
        manifest: &Manifest,
        sound: &mut HashSet<String>,
        progress: &mut dyn FnMut(u64),
    ) -> Vec<Error> {
        let key = match self.key_of(manifest) {
            Ok(key) => key,
            Err(missing) => return vec![missing],
        };
        let mut problems = Vec::new();
        for piece in manifest.pieces() {
            if !sound.contains(&piece.name) {
                match self.read(piece, key.as_deref()) {
                    Ok(_) => _ = sound.insert(piece.name.clone()),
                    Err(problem) => problems.push(problem),
                }
            }
            progress(piece.bytes);
        }
        if manifest.tiered.is_some() {
            problems.extend(
                self.verify_tiered(manifest, sound, progress).unwrap_or_else(|problem| vec![problem]),
            );
        }
        problems
    }
}
