//! A backup does not copy the objects of streams. It has their handles, and holds them until it is pruned.

use std::collections::{BTreeSet, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::list::List;
use super::receipts::{self, PENDING};
use super::{Handle, Tier};
use crate::manifest::{Manifest, Tiered};
use crate::target::Target;
use crate::{Digest, Error, PIECE_BYTES, Repository, Result, Upload};

/// Returns the text of the holds that belong to a target. A copy on another machine or disk can have the same path, so
/// a directory is also known by its inode, and by its time of creation where the file system has one.
fn about(target: &Target) -> String {
    let of_directory = |path: &Path| {
        let (path, facts) = (path.canonicalize().ok()?, path.metadata().ok()?);
        let created =
            facts.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        Some(format!("{} (directory {:x}-{:x})", path.display(), facts.ino(), created.as_micros()))
    };
    let place = match target {
        Target::Directory(path) => of_directory(path),
        Target::S3 { .. } => None,
    };
    format!("a backup in {}", place.unwrap_or_else(|| target.to_string()))
}

pub(super) fn hold_name(manifest: &Manifest) -> String {
    format!("backup-{}-{}", manifest.broker, manifest.id)
}

impl Tier {
    pub(super) fn write_backup_hold(&self, name: &str, to: &Target, objects: &[Handle]) -> Result<()> {
        let numbers = objects.iter().map(|object| object.name.id).collect();
        self.write_hold(name, &List { lifetime_ms: 0, about: about(to), numbers })
    }

    /// Whether one of these holds was written for a backup in `target`. A copy elsewhere does not own it.
    pub(super) fn is_held_for(&self, holds: &[String], target: &Target) -> Result<bool> {
        let store = self.store();
        for path in holds.iter().map(|name| super::holds::path(name)) {
            let list = if store.has(&path)? { List::decode(&store.get(&path)?) } else { None };
            if list.is_some_and(|list| list.about == about(target)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the hold of a backup.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn release_backup(&self, manifest: &Manifest) -> Result<()> {
        self.delete_hold(&hold_name(manifest))
    }
}

impl Upload<'_> {
    /// Adds the handles of objects in the store `to`, and names their keys in the manifest.
    ///
    /// # Errors
    /// The target cannot be written.
    pub fn add_tiered(
        &mut self,
        manifest: &mut Manifest,
        to: Option<&Target>,
        objects: &[Handle],
    ) -> Result<()> {
        let (handles, mut pieces) = (objects.iter().flat_map(Handle::encode).collect::<Vec<_>>(), Vec::new());
        for piece in handles.chunks(PIECE_BYTES as usize) {
            pieces.extend(self.add(Digest::of(piece), piece.len() as u64, |out| {
                out.extend_from_slice(piece);
                Ok(())
            })?);
        }
        let keys: BTreeSet<_> = objects.iter().filter_map(|object| object.key).collect();
        manifest.keys.extend(keys.iter().map(ToString::to_string));
        let bytes = objects.iter().map(|object| object.bytes).sum();
        manifest.tiered = Some(Tiered { to: to.map(Target::to_string), bytes, pieces });
        Ok(())
    }

    /// Holds the objects of this backup in `tier`, and checks that they are there.
    ///
    /// # Errors
    /// The target or the store cannot be written, or an object is missing.
    pub fn hold_tiered(&mut self, manifest: &Manifest, tier: &Tier, objects: &[Handle]) -> Result<()> {
        let (repository, hold) = (self.repository, hold_name(manifest));
        repository.write_receipt(PENDING, manifest, &hold, &tier.target.to_string())?;
        tier.write_backup_hold(&hold, &repository.target, objects)?;
        self.has_hold = true;
        tier.check_present(objects)
    }

    /// Fails if a pruning has taken this backup for an interrupted one, and has released its hold.
    pub(crate) fn check_hold(&self, manifest: &Manifest) -> Result<()> {
        if self.has_hold && self.repository.lacks_own_hold(manifest)? {
            return Err(Error(format!("{} was released during the backup", hold_name(manifest))));
        }
        Ok(())
    }

    /// Deletes the pending receipt of a backup that has its manifest. One that stays ends with the backup.
    pub(crate) fn keep_hold(&self, manifest: &Manifest) {
        if self.has_hold {
            let path = receipts::path(PENDING, &manifest.id, &hold_name(manifest));
            let _ = self.repository.store.delete_while(&path, &|| self.lock.is_held());
        }
    }
}

impl Repository {
    /// Looks for the objects of streams there, and not where each backup has seen them.
    pub fn with_tier(self, tier: Option<Target>) -> Self {
        Self { tier, ..self }
    }

    /// Returns whether the settings or the backup name a store of tiered streams.
    pub fn knows_tier_of(&self, manifest: &Manifest) -> bool {
        self.tier.is_some() || manifest.tiered.is_some()
    }

    /// Opens the store of a backup's tiered part.
    ///
    /// # Errors
    /// It is unknown, or cannot be opened.
    pub fn tier_of(&self, manifest: &Manifest) -> Result<Tier> {
        self.open_tier(&manifest.id, manifest.tiered.as_ref().and_then(|tiered| tiered.to.as_deref()))
    }

    /// Opens the store of the backup `id`, which has `seen` it there.
    pub(super) fn open_tier(&self, id: &str, seen: Option<&str>) -> Result<Tier> {
        let to = self.tier.clone().or_else(|| seen?.parse().ok());
        let unknown = || Error(format!("backup {id} has tiered streams: set tiering.to"));
        Tier::open(&to.ok_or_else(unknown)?, &self.s3, false)
    }

    /// Returns the objects of a backup's tiered part.
    ///
    /// # Errors
    /// Their list cannot be read.
    pub fn tiered_objects(&self, manifest: &Manifest) -> Result<Vec<Handle>> {
        let (key, pieces) =
            (self.key_of(manifest)?, manifest.tiered.iter().flat_map(|tiered| &tiered.pieces));
        let pieces = pieces.map(|piece| self.read(piece, key.as_deref())).collect::<Result<Vec<_>>>()?;
        let unknown = || Error(format!("backup {} has objects of a newer version", manifest.id));
        Handle::decode_all(&pieces.concat()).ok_or_else(unknown)
    }

    /// The tiered part of [`Self::verify`].
    pub(crate) fn verify_tiered(
        &self,
        manifest: &Manifest,
        sound: &mut HashSet<String>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<Error>> {
        let (tier, name, mut problems) = (self.tier_of(manifest)?, hold_name(manifest), Vec::new());
        if tier.holds()?.iter().all(|hold| !hold.name.starts_with(&name)) {
            problems.push(Error(format!(
                "{} lacks the hold {name}, so its objects may be deleted: use posthouse backup hold",
                tier.target
            )));
        }
        for object in self.tiered_objects(manifest)? {
            let place = tier.place(object.name);
            if !sound.contains(&place) {
                problems.extend(tier.verify(&object, self.keys.as_ref()).map(|()| sound.insert(place)).err());
            }
            progress(object.bytes);
        }
        Ok(problems)
    }
}
