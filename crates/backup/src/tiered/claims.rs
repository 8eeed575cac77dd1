//! A *claim* is an empty file that keeps an object from every sweep. It is written before the object's note is
//! proposed, and stays until every copy of a data directory either knows what became of that note, or is behind its
//! [stamp](super::stamps).

use std::collections::{BTreeMap, BTreeSet};

use super::holds::two_numbers;
use super::{HoldRow, Run, Tier};
use crate::Result;

const CLAIMS: &str = "claims";

/// A claim in the listing of the store.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The process that has uploaded the object.
    pub(super) run: Run,
    pub(super) id: u64,
    pub(super) written_ms: i64,
}

fn path(Run { owner, number }: Run, id: u64) -> String {
    format!("{CLAIMS}/{owner:016x}-{number:016x}-{id:016x}")
}

/// Shows abandoned claims to operators as one hold.
pub(super) fn row((name, claims): (String, Vec<Claim>)) -> HoldRow {
    let holder = "uploads that only a copy of the data directory may need".to_owned();
    let written_at = claims.iter().map(|claim| claim.written_ms).max().unwrap_or(0);
    HoldRow { name, holder, objects: claims.len(), written_at, running: false }
}

impl Tier {
    /// Claims the object with this id.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn claim(&self, run: Run, id: u64) -> Result<()> {
        self.put(&path(run, id), Vec::new())
    }

    /// Lists the claims of all brokers.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub fn claims(&self) -> Result<Vec<Claim>> {
        let claims = self.store().list(CLAIMS)?.into_iter().filter_map(|file| {
            let (run, id) = file.name.rsplit_once('-')?;
            let ((owner, number), id) = two_numbers(run).zip(u64::from_str_radix(id, 16).ok())?;
            Some(Claim { run: Run { owner, number }, id, written_ms: file.modified_ms })
        });
        Ok(claims.collect())
    }

    /// Returns the claims of processes that a sweep has found stopped, by the names under which they are released.
    pub(super) fn abandoned_claims(&self) -> Result<BTreeMap<String, Vec<Claim>>> {
        let (claims, mut named) = (self.claims()?, BTreeMap::<_, Vec<_>>::new());
        let runs: BTreeSet<_> = self.holds()?.iter().filter_map(|hold| Some(hold.run?.number)).collect();
        for claim in claims.into_iter().filter(|claim| !runs.contains(&claim.run.number)) {
            named.entry(format!("uploads-{:016x}", claim.run.owner)).or_default().push(claim);
        }
        Ok(named)
    }

    pub(super) fn delete_claims<'a>(&self, claims: impl IntoIterator<Item = &'a Claim>) -> Result<()> {
        claims.into_iter().try_for_each(|claim| self.delete(&path(claim.run, claim.id)))
    }
}
