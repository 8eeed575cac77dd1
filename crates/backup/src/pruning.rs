//! Deletes old backups, and then the objects that no backup names.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use crate::locks::{self, Lock};
use crate::manifest::Manifest;
use crate::repository::{Repository, manifest_path};
use crate::{Error, Result, objects};

/// What a pruning has deleted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pruned {
    /// Backups.
    pub backups: u64,
    /// Bytes of objects.
    pub bytes: u64,
    /// Objects have stayed, because a backup is being written. The next pruning deletes them.
    pub is_deferred: bool,
    /// Says why deleted backups still hold tiered objects, if they do.
    pub warning: Option<String>,
}

/// The backups that a pruning deletes, by id and without their images, and the objects that the other backups need.
struct Choice {
    old: Vec<(String, Manifest)>,
    needed: HashSet<String>,
}

impl Repository {
    /// Of the backups that `may_go`, deletes those that have `keep` whole ones of the same broker after them. One that
    /// lacks an object does not count. `writer` is as for [`Self::upload`].
    ///
    /// # Errors
    /// The target cannot be written. Or a manifest cannot be read: then nothing is deleted, since it may need any
    /// object.
    pub fn prune(
        &self,
        writer: &str,
        keep: NonZeroUsize,
        may_go: &dyn Fn(&Manifest) -> bool,
    ) -> Result<Pruned> {
        let lock = Lock::take(&self.store, locks::PRUNING, writer)?;
        let delete = |path: String| match self.store.delete_while(&path, &|| lock.is_held())? {
            true => Ok(()),
            false => Err(Error(format!("{} was out of reach during the pruning", self.target))),
        };
        // Before the manifests are listed: a backup that ends meanwhile has its manifest among them.
        let mut pruned = Pruned { is_deferred: lock.sees(locks::BACKUP)?, ..Pruned::default() };
        let present = self.objects()?;
        let Choice { old, needed } = self.choose(&present, keep.get(), may_go)?;
        for (id, manifest) in old {
            self.prepare_release(&manifest)?;
            delete(manifest_path(&id))?;
            pruned.backups += 1;
        }
        let warning = |problem| format!("deleted backups keep their holds until the next pruning: {problem}");
        let is_alone = || !pruned.is_deferred && lock.is_held();
        let released = self.release_pruned().and_then(|()| self.release_interrupted(&is_alone));
        pruned.warning = released.err().map(warning);
        if pruned.is_deferred {
            return Ok(pruned);
        }
        for (name, bytes) in
            present.iter().filter(|(name, _)| objects::is_name(name) && !needed.contains(*name))
        {
            delete(objects::path(name))?;
            pruned.bytes += bytes;
        }
        self.store.delete_unfinished(objects::FOLDER, &objects::is_name, Duration::ZERO);
        Ok(pruned)
    }

    /// Returns the backups that [`Self::prune`] would delete, newest first and without their images.
    ///
    /// # Errors
    /// The target or a manifest cannot be read.
    pub fn prunable(&self, keep: usize, may_go: &dyn Fn(&Manifest) -> bool) -> Result<Vec<Manifest>> {
        let Choice { old, .. } = self.choose(&self.objects()?, keep, may_go)?;
        Ok(old.into_iter().map(|(_, manifest)| manifest).collect())
    }

    fn choose(
        &self,
        present: &HashMap<String, u64>,
        keep: usize,
        may_go: &dyn Fn(&Manifest) -> bool,
    ) -> Result<Choice> {
        let (mut newer, mut old, mut needed) = (HashMap::new(), Vec::new(), HashSet::new());
        for id in self.ids()?.into_iter().rev() {
            let manifest = self.manifest(&id).map_err(|Error(problem)| {
                Error(format!("{problem}; delete that file if its backup is not needed"))
            })?;
            let newer: &mut usize = newer.entry(manifest.broker.clone()).or_default();
            if may_go(&manifest) && *newer >= keep {
                old.push((id, Manifest { images: Vec::new(), ..manifest }));
            } else {
                let is_there = manifest.pieces().all(|piece| present.get(&piece.name) == Some(&piece.bytes));
                *newer += usize::from(may_go(&manifest) && manifest.is_whole() && is_there);
                needed.extend(manifest.pieces().map(|piece| piece.name.clone()));
            }
        }
        Ok(Choice { old, needed })
    }
}
