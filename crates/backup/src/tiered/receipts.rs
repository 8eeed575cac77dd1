//! A *receipt* in a backup's target names a hold that is released once the backup's manifest is gone. It lets a pruning
//! delete the manifest first, and finish after a crash or an outage of the store. A copy of a backup gets its receipt
//! together with a hold of its own, and an original when it is pruned. Its content is the address of the store.
//!
//! A backup that is being written has a *pending* receipt, so that its hold ends even if its writer is killed. Pending
//! receipts have a folder of their own, because release 0.4 would take a running backup for a deleted one.

use std::collections::BTreeMap;

use super::backups::hold_name;
use crate::manifest::Manifest;
use crate::{Error, Repository, Result};

const RECEIPTS: &str = "receipts";
pub(super) const PENDING: &str = "pending";

pub(super) fn path(folder: &str, id: &str, hold: &str) -> String {
    format!("{folder}/{id}_{hold}")
}

impl Repository {
    /// Gives a copy of a backup a hold of its own unless it has one, and checks that the objects are there. `token` is
    /// random, because copies on different machines may have the same path.
    ///
    /// # Errors
    /// The target or the store cannot be written, or an object is missing.
    pub fn hold_copy(&self, manifest: &Manifest, token: u64) -> Result<()> {
        let (tier, objects) = (self.tier_of(manifest)?, self.tiered_objects(manifest)?);
        if self.lacks_own_hold(manifest)? {
            let hold = format!("{}-{token:016x}", hold_name(manifest));
            self.write_receipt(RECEIPTS, manifest, &hold, &tier.target.to_string())?;
            tier.write_backup_hold(&hold, &self.target, &objects)?;
        }
        tier.check_present(&objects)
    }

    /// Whether a backup has tiered objects, but no hold that belongs to this target.
    ///
    /// # Errors
    /// The target or the store does not answer.
    pub fn lacks_own_hold(&self, manifest: &Manifest) -> Result<bool> {
        if manifest.tiered.is_none() {
            return Ok(false);
        }
        let mut holds = self.receipted_holds(manifest)?;
        holds.push(hold_name(manifest));
        Ok(!self.tier_of(manifest)?.is_held_for(&holds, &self.target)?)
    }

    /// Must precede the deletion of a manifest.
    pub(crate) fn prepare_release(&self, manifest: &Manifest) -> Result<()> {
        match manifest.tiered.as_ref().and_then(|tiered| tiered.to.as_ref()) {
            Some(to) if self.receipted_holds(manifest)?.is_empty() => {
                self.write_receipt(RECEIPTS, manifest, &hold_name(manifest), to)
            }
            _ => Ok(()),
        }
    }

    /// Releases the holds of the backups that are gone.
    pub(crate) fn release_pruned(&self) -> Result<()> {
        self.release_without_manifest(RECEIPTS, &|| true)
    }

    /// Releases the holds of the backups that were never finished. `is_alone` tells that none is being written.
    pub(crate) fn release_interrupted(&self, is_alone: &dyn Fn() -> bool) -> Result<()> {
        self.release_without_manifest(PENDING, is_alone)
    }

    /// A store that fails is not asked again.
    fn release_without_manifest(&self, folder: &str, may_go_on: &dyn Fn() -> bool) -> Result<()> {
        let (receipts, mut failures) = (self.receipts(folder)?, BTreeMap::new());
        let ids = if receipts.is_empty() { Vec::new() } else { self.ids()? };
        for (id, hold) in receipts.into_iter().filter(|(id, _)| !ids.contains(id) && may_go_on()) {
            let path = path(folder, &id, &hold);
            let to = String::from_utf8_lossy(&self.store.get(&path)?).into_owned();
            if failures.contains_key(&to) {
                continue;
            }
            match self.release(&id, &to, &hold) {
                Ok(true) => _ = self.store.delete_while(&path, &|| true)?,
                Ok(false) => {}
                Err(problem) => _ = failures.insert(to, problem),
            }
        }
        failures.into_values().next().map_or(Ok(()), Err)
    }

    /// Returns false if the hold may be in the store of another broker that uses this target.
    fn release(&self, id: &str, to: &str, hold: &str) -> Result<bool> {
        let tier = self.open_tier(id, Some(to))?;
        if tier.is_held_for(&[hold.to_owned()], &self.target)? {
            tier.delete_hold(hold).map(|()| true)
        } else if tier.holds()?.is_empty() {
            Err(Error(format!("{} has no holds at all, so it may not be mounted", tier.target)))
        } else {
            Ok(tier.target.to_string() == to)
        }
    }

    /// Returns the id of each receipt's backup, and the name of its hold.
    fn receipts(&self, folder: &str) -> Result<Vec<(String, String)>> {
        let files = self.store.list(folder)?;
        let names = files.iter().filter_map(|file| file.name.split_once('_'));
        Ok(names.map(|(id, hold)| (id.to_owned(), hold.to_owned())).collect())
    }

    fn receipted_holds(&self, manifest: &Manifest) -> Result<Vec<String>> {
        let receipts = self.receipts(RECEIPTS)?.into_iter();
        Ok(receipts.filter(|(id, _)| *id == manifest.id).map(|(_, hold)| hold).collect())
    }

    pub(super) fn write_receipt(
        &self,
        folder: &str,
        manifest: &Manifest,
        hold: &str,
        to: &str,
    ) -> Result<()> {
        self.store.put_while(&path(folder, &manifest.id, hold), to.into(), &|| true).map(drop)
    }
}
