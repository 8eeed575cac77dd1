//! A *hold* is a [list](super::list) of the ids of objects that their owner must not delete. It is in the store,
//! because the owner may know nothing of its holder, and never expires, because that may be stopped for long.
//!
//! ```text
//! holds/backup-BROKER-ID   the objects of a backup, until that is pruned
//! holds/broker-OWNER-RUN   the objects of other owners that a process needs
//! holds/orphans-OWNER-ID   objects that streams have lost: see `orphans.rs`
//! ```
//!
//! Each process renews its hold, even an empty one. That shows the other nodes that it has the same store, and shows a
//! copy of its data directory that the two share a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::Tier;
use super::list::List;
use crate::{Error, Result};

const HOLDS: &str = "holds";
const HEIRS: &str = "heirs";

/// How many renewals a process may miss before it counts as stopped. S3 tells times in whole seconds.
const MISSED_RENEWALS: u32 = 4;
const CLOCK_STEP: Duration = Duration::from_secs(1);

/// A process of a broker or a standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The id of its cluster, or else of its data directory.
    pub owner: u64,
    /// Random in a broker. Zero before the directory is a broker's.
    pub number: u64,
}

impl Run {
    fn holder(self) -> String {
        format!("broker-{:016x}", self.owner)
    }

    fn name(self) -> String {
        format!("{}-{:016x}", self.holder(), self.number)
    }
}

/// A hold in the listing of the store.
pub(super) struct Hold {
    pub(super) name: String,
    pub(super) run: Option<Run>,
    /// By the clock of the store.
    pub(super) written_ms: i64,
    /// How much older it is than the newest.
    pub(super) age_ms: u64,
}

impl Hold {
    pub(super) fn holder(&self) -> String {
        self.run.map_or_else(|| self.name.clone(), Run::holder)
    }
}

/// The holds of a backup, or of all processes of a broker.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct HoldRow {
    /// What [`Tier::release`] takes.
    pub name: String,
    /// The last writer, in its own words.
    pub holder: String,
    /// How many objects are held. A broker also holds all objects in its folders.
    pub objects: usize,
    /// When it was last written, in milliseconds since the Unix epoch.
    pub written_at: i64,
    /// Whether a process has renewed it lately.
    pub running: bool,
}

pub(super) fn path(name: &str) -> String {
    format!("{HOLDS}/{name}")
}

fn heir_path(heir: u64, owner: u64) -> String {
    format!("{HEIRS}/{heir:016x}-{owner:016x}")
}

pub(super) fn two_numbers(text: &str) -> Option<(u64, u64)> {
    let (first, second) = text.split_once('-')?;
    u64::from_str_radix(first, 16).ok().zip(u64::from_str_radix(second, 16).ok())
}

impl Tier {
    /// Writes the hold of a process, which does so again after each `period`. If the broker was taken for gone, it gets
    /// its folder back.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn hold(&self, run: Run, about: String, period: Duration, ids: Vec<u64>) -> Result<()> {
        let lifetime_ms = (period * MISSED_RENEWALS + period.min(CLOCK_STEP)).as_millis() as u64;
        self.write_hold(&run.name(), &List { lifetime_ms, about, numbers: ids })?;
        let mut heirs = self.heirs()?.into_iter().filter(|(_, owner)| *owner == run.owner);
        heirs.try_for_each(|(heir, owner)| self.delete(&heir_path(heir, owner)))
    }

    /// Whether a process has its hold in this store.
    ///
    /// # Errors
    /// The store does not answer.
    pub fn has_hold(&self, run: Run) -> Result<bool> {
        self.store().has(&path(&run.name()))
    }

    /// Deletes the hold of a process.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn drop_hold(&self, run: Run) -> Result<()> {
        self.delete_hold(&run.name())
    }

    /// Whether a broker has used this store before.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub fn knows(&self, owner: u64) -> Result<bool> {
        Ok(self.holds()?.iter().any(|hold| hold.run.is_some_and(|run| run.owner == owner)))
    }

    /// Lists the holds.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub fn list_holds(&self) -> Result<Vec<HoldRow>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        self.holds()?.into_iter().for_each(|hold| holders.entry(hold.holder()).or_default().push(hold));
        let row = |(name, holds): (String, Vec<Hold>)| {
            let (mut row, mut ids) = (HoldRow { name, ..HoldRow::default() }, BTreeSet::new());
            if let Some(run) = holds.iter().find_map(|hold| hold.run) {
                for owner in self.folders_of(run.owner)? {
                    self.each_object(owner, &mut |name, _| _ = ids.insert(name.id))?;
                }
            }
            for hold in holds {
                let list =
                    self.read_hold(&hold).unwrap_or_else(|Error(about)| List { about, ..List::default() });
                ids.extend(list.numbers);
                row.running |= hold.age_ms < list.lifetime_ms;
                if hold.written_ms >= row.written_at {
                    (row.holder, row.written_at) = (list.about, hold.written_ms);
                }
            }
            Ok(HoldRow { objects: ids.len(), ..row })
        };
        let uploads = self.abandoned_claims()?.into_iter().map(super::claims::row);
        holders.into_iter().map(row).chain(uploads.map(Ok)).collect()
    }

    pub(super) fn holds(&self) -> Result<Vec<Hold>> {
        let files = self.store().list(HOLDS)?;
        let newest_ms = files.iter().map(|file| file.modified_ms).max().unwrap_or(0);
        let holds = files
            .into_iter()
            .filter(|file| ["broker-", "backup-", "orphans-"].iter().any(|kind| file.name.starts_with(kind)));
        let holds = holds.map(|file| Hold {
            run: file
                .name
                .strip_prefix("broker-")
                .and_then(two_numbers)
                .map(|(owner, number)| Run { owner, number }),
            name: file.name,
            written_ms: file.modified_ms,
            age_ms: newest_ms.abs_diff(file.modified_ms),
        });
        Ok(holds.collect())
    }

    pub(super) fn read_hold(&self, hold: &Hold) -> Result<List> {
        let path = path(&hold.name);
        List::decode(&self.store().get(&path)?)
            .ok_or_else(|| Error(format!("{}/{path} is damaged, or of a newer version", self.target)))
    }

    /// Visits the ids in the listed holds. If one was released meanwhile, the holds are listed again, because a new
    /// one may have taken its place.
    pub(super) fn each_held(&self, mut listed: Vec<Hold>, visit: &mut dyn FnMut(u64)) -> Result<()> {
        while let Some(hold) = listed.pop() {
            match self.read_hold(&hold) {
                Ok(list) => list.numbers.into_iter().for_each(&mut *visit),
                Err(error) => {
                    listed = self.holds()?;
                    if listed.iter().any(|other| other.name == hold.name) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn write_hold(&self, name: &str, list: &List) -> Result<()> {
        self.put(&path(name), list.encode())
    }

    pub(super) fn delete_hold(&self, name: &str) -> Result<()> {
        self.delete(&path(name))
    }

    pub(super) fn inherit(&self, heir: u64, owner: u64) -> Result<()> {
        self.put(&heir_path(heir, owner), Vec::new())
    }

    /// Returns an owner, and all whose folders have passed to it.
    pub(super) fn folders_of(&self, owner: u64) -> Result<BTreeSet<u64>> {
        let (heirs, mut all) = (self.heirs()?, BTreeSet::from([owner]));
        while let Some((_, next)) = heirs.iter().find(|(heir, of)| all.contains(heir) && !all.contains(of)) {
            all.insert(*next);
        }
        Ok(all)
    }

    fn heirs(&self) -> Result<Vec<(u64, u64)>> {
        Ok(self.store().list(HEIRS)?.iter().filter_map(|file| two_numbers(&file.name)).collect())
    }

    pub(super) fn put(&self, path: &str, bytes: Vec<u8>) -> Result<()> {
        self.store().put_while(path, bytes, &|| true).map(drop)
    }

    pub(super) fn delete(&self, path: &str) -> Result<()> {
        self.store().delete_while(path, &|| true).map(drop)
    }
}
