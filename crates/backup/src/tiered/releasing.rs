//! Releases a hold for an operator, and finds out beforehand which objects that leaves to the sweeps.

use std::collections::{BTreeMap, BTreeSet};

use super::holds::{self, Hold};
use super::list::List;
use super::{Claim, Name, Tier, orphans, stamps};
use crate::{Error, Result};

/// An object that loses its last hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unheld {
    /// The object's name.
    pub name: Name,
    /// The other broker that has the object's folder, and keeps the object for as long as a stream there has it.
    pub keeper: Option<u64>,
}

/// The files that a release deletes.
#[derive(Default)]
struct Release {
    stamp: Option<String>,
    claims: Vec<Claim>,
    holds: Vec<String>,
    /// The ids in those holds.
    held: Vec<u64>,
    /// The broker whose folders pass to the heir.
    broker: Option<u64>,
}

impl Tier {
    /// Deletes the holds of a backup or a broker that is gone for good. The `heir` takes over that broker's folder.
    /// Also takes the name of a stamp, of orphans, or of abandoned claims.
    ///
    /// # Errors
    /// There is no such holder, it still runs, or the store cannot be written.
    pub fn release(&self, holder: &str, heir: u64) -> Result<()> {
        let release = self.plan_release(holder)?;
        release.stamp.iter().try_for_each(|path| self.delete(path))?;
        if let Some(owner) = release.broker {
            self.inherit(heir, owner)?;
            self.delete(&orphans::inventory_path(owner))?;
        }
        self.delete_claims(&release.claims)?;
        release.holds.iter().try_for_each(|name| self.delete_hold(name))
    }

    /// Returns the objects that no hold or claim would keep after [`Self::release`]. The heir's streams may still have
    /// some of them. Returns none for a stamp, which stops all sweeps and names no objects.
    ///
    /// # Errors
    /// The release would be refused, or another hold cannot be read.
    pub fn unheld_after(&self, holder: &str, heir: u64) -> Result<Option<Vec<Unheld>>> {
        let (release, holds) = (self.plan_release(holder)?, self.holds()?);
        if release.stamp.is_some() {
            return Ok(None);
        }
        let mut released: BTreeSet<_> = release.claims.iter().map(|claim| claim.id).collect();
        let mut kept: BTreeSet<_> =
            self.claims()?.iter().map(|claim| claim.id).filter(|id| !released.contains(id)).collect();
        released.extend(&release.held);
        // The heir's own holds only repeat what its streams had a while ago.
        let stays = |hold: &&Hold| hold.holder() != holder && hold.run.is_none_or(|run| run.owner != heir);
        for hold in holds.iter().filter(stays) {
            kept.extend(self.read_hold(hold)?.numbers);
        }
        let (mut folders, mut unheld) = (BTreeMap::new(), Vec::new());
        let brokers: BTreeSet<_> = holds.iter().filter_map(|hold| Some(hold.run?.owner)).collect();
        for broker in brokers.into_iter().chain([heir]) {
            folders.extend(self.folders_of(broker)?.into_iter().map(|folder| (folder, broker)));
        }
        for (folder, broker) in folders {
            let is_inherited = release.broker == Some(broker);
            let keeper = (broker != heir && !is_inherited).then_some(broker);
            self.each_object(folder, &mut |name, _| {
                if (is_inherited || released.contains(&name.id)) && !kept.contains(&name.id) {
                    unheld.push(Unheld { name, keeper });
                }
            })?;
        }
        Ok(Some(unheld))
    }

    fn plan_release(&self, holder: &str) -> Result<Release> {
        let mut release = Release::default();
        if let Some(stamp) = stamps::path_of(holder)
            && self.store().has(&stamp)?
        {
            return Ok(Release { stamp: Some(stamp), ..release });
        }
        if let Some(claims) = self.abandoned_claims()?.remove(holder) {
            return Ok(Release { claims, ..release });
        }
        for hold in self.holds()?.into_iter().filter(|hold| hold.holder() == holder) {
            let list = List::decode(&self.store().get(&holds::path(&hold.name))?).unwrap_or_default();
            if hold.age_ms < list.lifetime_ms {
                return Err(Error(format!(
                    "{} has renewed {holder} lately: stop it, and wait until list_tiering_holds shows that",
                    list.about
                )));
            }
            release.broker = hold.run.map(|run| run.owner);
            release.holds.push(hold.name);
            release.held.extend(list.numbers);
        }
        if release.holds.is_empty() {
            return Err(Error(format!("{} has no hold '{holder}'", self.target)));
        }
        if let Some(owner) = release.broker {
            release.claims = self.claims()?.into_iter().filter(|claim| claim.run.owner == owner).collect();
        }
        Ok(release)
    }
}
