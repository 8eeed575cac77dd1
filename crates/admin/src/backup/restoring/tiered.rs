//! A restored broker reads the objects of its tiered streams where they are. It needs a hold of its own before its
//! first start, because the backup may be pruned until then.

use std::path::Path;
use std::time::Duration;

use posthouse_backup::manifest::Manifest;
use posthouse_backup::tiered::{Handle, Run, Tier};
use posthouse_backup::{Repository, Result};

/// The hold of a directory that is being restored. Dropping it deletes the hold.
pub(super) struct Hold {
    tier: Option<Tier>,
    run: Run,
    /// A dry run only checks the objects.
    is_dry_run: bool,
}

impl Hold {
    /// Holds nothing yet for the broker with this identity.
    pub(super) fn of(owner: u64, is_dry_run: bool) -> Self {
        Self { tier: None, run: Run { owner, number: 0 }, is_dry_run }
    }

    /// Holds the objects of a backup and the `attached` ones, and checks that they are there.
    pub(super) fn take(
        &mut self,
        repository: &Repository,
        manifest: &Manifest,
        attached: &[Handle],
        dir: &Path,
    ) -> Result<()> {
        if manifest.tiered.is_none() && attached.is_empty() {
            return Ok(());
        }
        let (mut objects, tier) = (repository.tiered_objects(manifest)?, repository.tier_of(manifest)?);
        objects.extend(attached);
        if self.is_dry_run {
            return tier.check_present(&objects);
        }
        let (tier, ids) = (self.tier.insert(tier), objects.iter().map(|object| object.name.id).collect());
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
