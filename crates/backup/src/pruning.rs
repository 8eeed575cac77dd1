//! Deletes old backups, and then the objects that no backup names.

use std::collections::HashSet;
use std::num::NonZeroUsize;

use crate::locks::{self, Lock};
use crate::manifest::Manifest;
use crate::repository::{Repository, manifest_path};
use crate::{Error, Result, objects};

/// What a pruning has deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pruned {
    /// Backups.
    pub backups: u64,
    /// Bytes of objects.
    pub bytes: u64,
    /// Objects have stayed, because a backup is being written. The next pruning deletes them.
    pub is_deferred: bool,
}

impl Repository {
    /// Of the backups that `may_go`, deletes those that have `keep` whole ones after them. `writer` is as for
    /// [`Self::upload`].
    ///
    /// # Errors
    /// The target cannot be written. Or a manifest cannot be read: then nothing is deleted, since it may need any object.
    pub fn prune(
        &self,
        writer: &str,
        keep: NonZeroUsize,
        may_go: &dyn Fn(&Manifest) -> bool,
    ) -> Result<Pruned> {
        let lock = Lock::take(&self.store, format!("{}{writer}", locks::PRUNING))?;
        // Before the manifests are listed: a backup that ends meanwhile has its manifest among them.
        let mut pruned = Pruned { is_deferred: lock.sees(locks::BACKUP)?, ..Pruned::default() };
        let (mut newer, mut old, mut needed) = (0, Vec::new(), HashSet::new());
        for id in self.ids()?.into_iter().rev() {
            let manifest = self.manifest(&id)?;
            if may_go(&manifest) && newer >= keep.get() {
                old.push(id);
            } else {
                newer += usize::from(may_go(&manifest) && manifest.is_whole());
                needed.extend(manifest.pieces().map(|piece| piece.name.clone()));
            }
        }
        for id in old {
            self.store.delete(&manifest_path(&id))?;
            pruned.backups += 1;
        }
        if pruned.is_deferred {
            return Ok(pruned);
        }
        let all = self.store.list(objects::FOLDER)?.into_iter();
        for object in all.filter(|object| objects::is_name(&object.name) && !needed.contains(&object.name)) {
            if !lock.is_held() {
                return Err(Error(format!("{} was out of reach during the pruning", self.target)));
            }
            self.store.delete(&objects::path(&object.name))?;
            pruned.bytes += object.bytes;
        }
        self.store.delete_unfinished();
        Ok(pruned)
    }
}
