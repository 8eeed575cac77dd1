//! A *receipt* in a backup's target names a hold that is released once the backup's manifest is gone. It lets a pruning
//! delete the manifest first, and finish after a crash or an outage of the store. A copy of a backup gets its receipt
//! together with a hold of its own, and an original when it is pruned. Its content is the address of the store.

use std::collections::BTreeMap;

use super::backups::hold_name;
use crate::manifest::Manifest;
use crate::{Error, Repository, Result};

const RECEIPTS: &str = "receipts";

fn path(id: &str, hold: &str) -> String {
    format!("{RECEIPTS}/{id}_{hold}")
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
            self.write_receipt(manifest, &hold, &tier.target.to_string())?;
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
                self.write_receipt(manifest, &hold_name(manifest), to)
            }
            _ => Ok(()),
        }
    }

    /// Releases the holds of the backups that are gone. A store that fails is not asked again.
    pub(crate) fn release_pruned(&self) -> Result<()> {
        let (receipts, mut failures) = (self.receipts()?, BTreeMap::new());
        let ids = if receipts.is_empty() { Vec::new() } else { self.ids()? };
        for (id, hold) in receipts.into_iter().filter(|(id, _)| !ids.contains(id)) {
            let path = path(&id, &hold);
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
    fn receipts(&self) -> Result<Vec<(String, String)>> {
        let files = self.store.list(RECEIPTS)?;
        let names = files.iter().filter_map(|file| file.name.split_once('_'));
        Ok(names.map(|(id, hold)| (id.to_owned(), hold.to_owned())).collect())
    }

    fn receipted_holds(&self, manifest: &Manifest) -> Result<Vec<String>> {
        Ok(self.receipts()?.into_iter().filter(|(id, _)| *id == manifest.id).map(|(_, hold)| hold).collect())
    }

    fn write_receipt(&self, manifest: &Manifest, hold: &str, to: &str) -> Result<()> {
        self.store.put_while(&path(&manifest.id, hold), to.into(), &|| true).map(drop)
    }
}
