//! A *stamp* is a counter that a node raises in its data directory, and then in the store. A crash leaves the directory
//! level or ahead, so one that is behind is an old copy. In the store it is a [list](super::list) of one number.

use super::Tier;
use super::list::List;
use crate::{Error, Result};

fn path(identity: u64) -> String {
    format!("stamps/{identity:016x}")
}

/// Returns the path of the stamp that operators release by this name.
pub(super) fn path_of(name: &str) -> Option<String> {
    u64::from_str_radix(name.strip_prefix("data-")?, 16).ok().map(path)
}

impl Tier {
    /// Returns the next stamp of the data directory with this identity, which has the stamp `own`.
    ///
    /// # Errors
    /// The store does not answer, or the directory may be an old copy.
    pub fn next_stamp(&self, identity: u64, own: u64) -> Result<u64> {
        let (store, path) = (self.store(), path(identity));
        if !store.has(&path)? {
            return Ok(own.saturating_add(1));
        }
        let reason = match List::decode(&store.get(&path)?).and_then(|list| list.numbers.first().copied()) {
            Some(stored) if stored <= own => return Ok(own.max(stored.saturating_add(1))),
            Some(_) => format!("a newer copy of this data directory has used {}", self.target),
            None => format!("{}/{path} is damaged", self.target),
        };
        Err(Error(format!(
            "{reason}; if no other copy is needed, use release_tiering_hold data-{identity:016x}"
        )))
    }

    /// Writes a stamp that the data directory has on disk.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn write_stamp(&self, identity: u64, stamp: u64) -> Result<()> {
        self.put(&path(identity), List { numbers: vec![stamp], ..List::default() }.encode())
    }
}
