//! A restored broker reads the objects of its tiered streams where they are. It needs a hold of its own before its
//! first start, because the backup may be pruned until then.

use std::path::Path;
use std::time::Duration;

use posthouse_backup::manifest::Manifest;
use posthouse_backup::tiered::{Run, Tier};
use posthouse_backup::{Repository, Result};

/// The hold of a directory that is being restored. Dropping it deletes the hold.
pub(super) struct Hold {
    tier: Option<Tier>,
    run: Run,
}

impl Hold {
    /// Holds nothing yet for the broker with this identity.
    pub(super) fn of(owner: u64) -> Self {
        Self { tier: None, run: Run { owner, number: 0 } }
    }

    /// Holds the objects of a backup, and checks that they are there.
    pub(super) fn take(&mut self, repository: &Repository, manifest: &Manifest, dir: &Path) -> Result<()> {
        if manifest.tiered.is_none() {
            return Ok(());
        }
        let (objects, tier) =
            (repository.tiered_objects(manifest)?, self.tier.insert(repository.tier_of(manifest)?));
        let ids = objects.iter().map(|object| object.name.id).collect();
        tier.hold(self.run, format!("a restore into {}", dir.display()), Duration::ZERO, ids)?;
        tier.check_present(&objects)
    }

    pub(super) fn keep(mut self) {
        self.tier = None;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // One that stays is listed, and an operator can release it.
        self.tier.iter().for_each(|tier| _ = tier.drop_hold(self.run));
    }
}
