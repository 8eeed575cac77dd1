//! Deletes the objects that nobody needs, whether retention has released them or their upload was never recorded.
//!
//! A sweep *marks* each object of the broker's folders that is not in its census, held or claimed. A later sweep
//! deletes it if that has stayed so for long enough. The object is then older than the census, which therefore knows
//! whether its upload counts. Holds are read after the census, so a backup is either in them or lacks the object.
//!
//! The marks are a [list](super::list) of ids, each followed by its time. Losing them only delays deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::list::List;
use super::orphans::{Evidence, Inventory};
use super::{Claim, Name, StreamCensus, Tier};
use crate::{Error, Result};

/// After this time nobody is still writing a file in a directory.
const UNFINISHED_AGE: Duration = Duration::from_secs(86_400);

/// An upload that is still pending so long after its claim, and that no stream has, was never recorded.
const STALLED_AGE_MS: i64 = 3_600_000;

/// What all nodes of a broker need.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// The broker's id.
    pub owner: u64,
    /// The ids that its nodes had as standalone brokers.
    pub former_owners: BTreeSet<u64>,
    /// The numbers of their processes.
    pub runs: BTreeSet<u64>,
    /// The ids of the objects that streams have.
    pub recorded: BTreeSet<u64>,
    /// The owners of those.
    pub folders: BTreeSet<u64>,
    /// The streams, by the ids in the names of their new objects.
    pub streams: BTreeMap<u64, StreamCensus>,
    /// The ids of uploads that may yet be recorded.
    pub pending: BTreeSet<u64>,
    /// What [`Tier::unaccounted`] has returned before the census began.
    pub unaccounted: BTreeSet<u64>,
    /// The claims that the sweep ends. Since the census has [decided](Self::decides) them, all nodes must have raised
    /// their stamps beyond those of all copies.
    pub decided: Vec<Claim>,
}

impl Census {
    /// Whether it knows what became of an upload whose claim was listed before it began. An upload of another process
    /// that no stream has may have been interrupted, or recorded after this data directory was copied.
    pub fn decides(&self, claim: &Claim) -> bool {
        !self.pending.contains(&claim.id)
            && (self.runs.contains(&claim.run.number) || self.recorded.contains(&claim.id))
    }
}

/// The result of a sweep.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Swept {
    /// How many objects it has deleted.
    pub deleted: u64,
    /// The ids of recorded objects that the store lacks.
    pub missing: BTreeSet<u64>,
    /// The size of the objects that stay only for the claims of stopped processes.
    pub abandoned_bytes: u64,
    /// The names of the broker's holds on orphans.
    pub orphan_holds: Vec<String>,
}

/// How the store differs from a census.
struct Differences {
    /// The names and sizes of the objects in the broker's folders that no stream has, by id.
    unneeded: BTreeMap<u64, (Name, u64)>,
    missing: BTreeSet<u64>,
}

/// What one sweep passes to the next.
#[derive(Debug, Default)]
pub struct Sweeper {
    /// Whether the last one has brought the marks up to date.
    has_marked: bool,
    /// When unknown processes with the broker's id had written their holds, as first seen.
    strangers: BTreeMap<String, i64>,
    /// The ids of the uploads that had been pending for [`STALLED_AGE_MS`] at the last sweep.
    stalled: BTreeSet<u64>,
}

impl Sweeper {
    /// Notes that a sweep was left out. The next one only marks.
    pub fn skip(&mut self) {
        self.has_marked = false;
    }

    /// Marks objects, and deletes those that were marked `delete_after` ago. The census must have begun after the last
    /// sweep. Returns none while an earlier process of the broker may still run.
    ///
    /// # Errors
    /// The store fails, a hold cannot be read, or a copy of the broker runs.
    pub fn sweep(
        &mut self,
        tier: &Tier,
        census: Census,
        now_ms: u64,
        delete_after: Duration,
    ) -> Result<Option<Swept>> {
        let (may_delete, path) = (std::mem::take(&mut self.has_marked), marks_path(census.owner));
        let Some(own) = self.sole_folders(tier, &census)? else { return Ok(None) };
        let Differences { mut unneeded, missing } = self.reconcile(tier, &census, &own, now_ms)?;
        let mut abandoned_bytes = 0;
        if !unneeded.is_empty() {
            let claims = tier.claims()?;
            tier.each_held(tier.holds()?, &mut |id| _ = unneeded.remove(&id))?;
            for claim in claims {
                let kept = unneeded.remove(&claim.id).filter(|_| !census.runs.contains(&claim.run.number));
                abandoned_bytes += kept.map_or(0, |(_, bytes)| bytes);
            }
        }
        let before = read_marks(tier, &path)?;
        let marks: BTreeMap<_, _> = unneeded
            .keys()
            .map(|id| (*id, before.get(id).map_or(now_ms, |since| now_ms.min(*since))))
            .collect();
        if marks != before {
            let numbers = marks.iter().flat_map(|(id, since)| [*id, *since]).collect();
            tier.put(&path, List { numbers, ..List::default() }.encode())?;
        }
        self.has_marked = true;
        unneeded.retain(|id, _| may_delete && Duration::from_millis(now_ms - marks[id]) > delete_after);
        unneeded.values().try_for_each(|(name, _)| tier.delete(&name.to_string()))?;
        for &owner in &own {
            let is_object = |file: &str| Name::parse(owner, file).is_some();
            tier.store().delete_unfinished(&Name::folder(owner), &is_object, UNFINISHED_AGE);
        }
        let mut holds = tier.holds()?;
        holds.retain(|hold| hold.orphaned_by().is_some_and(|owner| own.contains(&owner)));
        let orphan_holds = holds.into_iter().map(|hold| hold.name).collect();
        Ok(Some(Swept { deleted: unneeded.len() as u64, missing, abandoned_bytes, orphan_holds }))
    }

    /// Compares the store with the census, holds the [orphans](super::orphans), and ends claims. No copy of the broker
    /// may be running, because it could have raised the same stamps.
    fn reconcile(
        &mut self,
        tier: &Tier,
        census: &Census,
        own: &BTreeSet<u64>,
        now_ms: u64,
    ) -> Result<Differences> {
        let (previous, claims) = (tier.read_inventory(census.owner)?, tier.claims()?);
        let decided = census.decided.iter().filter(|claim| own.contains(&claim.run.owner));
        let abandoned = claims.iter().filter(|claim| !census.runs.contains(&claim.run.number));
        let evidence = Evidence {
            census,
            previous: previous.as_ref(),
            abandoned: abandoned.map(|claim| claim.id).collect(),
            newly_recorded: decided
                .clone()
                .map(|claim| claim.id)
                .filter(|id| !self.stalled.contains(id))
                .collect(),
        };
        let mut folders = own | &census.folders;
        folders.extend(previous.iter().flat_map(|previous| &previous.folders));
        let (mut unneeded, mut missing, mut orphans) =
            (BTreeMap::new(), census.recorded.clone(), BTreeSet::new());
        for owner in folders {
            tier.each_object(owner, &mut |name, bytes| {
                missing.remove(&name.id);
                if census.recorded.contains(&name.id) {
                    return;
                }
                if evidence.is_orphan(name) {
                    orphans.insert(name.id);
                } else if own.contains(&owner) && !census.pending.contains(&name.id) {
                    unneeded.insert(name.id, (name, bytes));
                }
            })?;
        }
        // In this order, a crash leaves each object with a hold, a place in the inventory, or a claim.
        tier.hold_orphans(census.owner, &orphans)?;
        let inventory = Inventory::of(census);
        if previous.as_ref() != Some(&inventory) {
            tier.write_inventory(census.owner, &inventory)?;
        }
        let orphaned =
            claims.iter().filter(|claim| own.contains(&claim.run.owner) && orphans.contains(&claim.id));
        tier.delete_claims(decided.chain(orphaned))?;
        let old = claims.iter().filter(|claim| claim.written_ms + STALLED_AGE_MS < now_ms as i64);
        self.stalled = old.map(|claim| claim.id).filter(|id| census.pending.contains(id)).collect();
        Ok(Differences { unneeded, missing })
    }

    /// Returns the owners of the broker's folders, unless a process outside the census may be using one. Deletes the
    /// holds of its stopped processes, which those of the present ones have replaced.
    fn sole_folders(&mut self, tier: &Tier, census: &Census) -> Result<Option<BTreeSet<u64>>> {
        let (holds, mut own) = (tier.holds()?, tier.folders_of(census.owner)?);
        let runs = || holds.iter().filter_map(|hold| Some((hold, hold.run?)));
        if !census.runs.iter().all(|number| runs().any(|(_, run)| run.number == *number)) {
            return Ok(None);
        }
        for (_, run) in runs() {
            if census.former_owners.contains(&run.owner) && !own.contains(&run.owner) {
                tier.inherit(census.owner, run.owner)?;
                own = tier.folders_of(census.owner)?;
            }
        }
        self.strangers.retain(|name, _| holds.iter().any(|hold| hold.name == *name));
        let mut is_sole = true;
        for (hold, _) in
            runs().filter(|(_, run)| own.contains(&run.owner) && !census.runs.contains(&run.number))
        {
            let List { lifetime_ms, about, .. } = tier.read_hold(hold)?;
            if hold.age_ms >= lifetime_ms {
                tier.delete_hold(&hold.name)?;
            } else if *self.strangers.entry(hold.name.clone()).or_insert(hold.written_ms) == hold.written_ms {
                is_sole = false;
            } else {
                tier.delete(&marks_path(census.owner))?;
                return Err(Error(format!("a copy of this broker ({about}) also uses {}", tier.target)));
            }
        }
        Ok(is_sole.then_some(own))
    }
}

fn marks_path(owner: u64) -> String {
    format!("marks/{owner:016x}")
}

fn read_marks(tier: &Tier, path: &str) -> Result<BTreeMap<u64, u64>> {
    let store = tier.store();
    let bytes = if store.has(path)? { store.get(path)? } else { Vec::new() };
    let numbers = List::decode(&bytes).unwrap_or_default().numbers;
    Ok(numbers.as_chunks().0.iter().map(|&[id, since]| (id, since)).collect())
}
