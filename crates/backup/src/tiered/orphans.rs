//! An *orphan* is an object that a stream has lost without removing its messages, as a forced recovery can cause.
//! A sweep puts orphans under a hold, which only an operator releases.
//!
//! No command reports such a loss. Each sweep stores an *inventory* of the streams' objects, and the next sweep asks
//! why an object has left: retention raises the floor of its stream, and a deletion removes the stream. Objects that
//! are newer than the inventory are known by their claims.
//!
//! The inventory is a [list](super::list) of these numbers:
//!
//! ```text
//! n | the identity of a node's data directory x n | m | the owner of a folder x m | (object id | stream id) x any
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::holds::{Hold, two_numbers};
use super::list::List;
use super::{Census, Name, Tier};
use crate::{Error, Result};

/// What all replicas of a stream have together.
#[derive(Clone, Debug, Default)]
pub struct StreamCensus {
    /// The messages below this offset were removed on purpose.
    pub floor: u64,
    /// The offset after the last message.
    pub end: u64,
    /// The ids of the stream's objects.
    pub objects: BTreeSet<u64>,
}

/// What a broker had at a sweep.
#[derive(PartialEq)]
pub(super) struct Inventory {
    nodes: BTreeSet<u64>,
    pub(super) folders: BTreeSet<u64>,
    /// The stream of each object, both by id.
    objects: BTreeMap<u64, u64>,
}

impl Inventory {
    pub(super) fn of(census: &Census) -> Self {
        let streams = census.streams.iter();
        let objects = streams.flat_map(|(id, stream)| stream.objects.iter().map(|object| (*object, *id)));
        Self {
            nodes: census.former_owners.clone(),
            folders: census.folders.clone(),
            objects: objects.collect(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut numbers = Vec::new();
        for set in [&self.nodes, &self.folders] {
            numbers.push(set.len() as u64);
            numbers.extend(set);
        }
        numbers.extend(self.objects.iter().flat_map(|(object, stream)| [*object, *stream]));
        List { numbers, ..List::default() }.encode()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let numbers = List::decode(bytes)?.numbers;
        let mut rest = &numbers[..];
        let mut next_set = || -> Option<BTreeSet<u64>> {
            let count = usize::try_from(*rest.split_off_first()?).ok()?;
            Some(rest.split_off(..count)?.iter().copied().collect())
        };
        let (nodes, folders) = (next_set()?, next_set()?);
        let (pairs, []) = rest.as_chunks() else { return None };
        Some(Self {
            nodes,
            folders,
            objects: pairs.iter().map(|&[object, stream]| (object, stream)).collect(),
        })
    }
}

/// What a sweep knows about the objects that no stream has.
pub(super) struct Evidence<'a> {
    pub(super) census: &'a Census,
    pub(super) previous: Option<&'a Inventory>,
    /// The ids of the objects that stopped processes have claimed.
    pub(super) abandoned: BTreeSet<u64>,
    /// The ids of the claimed objects that a running process has recorded.
    pub(super) newly_recorded: BTreeSet<u64>,
}

impl Evidence<'_> {
    /// Returns whether an object that no stream has is an orphan.
    pub(super) fn is_orphan(&self, name: Name) -> bool {
        let Self { census, previous, .. } = self;
        let has_lost_node = previous.is_some_and(|previous| !previous.nodes.is_subset(&census.former_owners));
        // A stream may have vanished with a node, or have been deleted only because that left it empty.
        let is_unexplained =
            |stream: &u64| census.streams.get(stream).map_or(has_lost_node, |stream| name.end > stream.floor);
        if let Some(stream) = previous.and_then(|previous| previous.objects.get(&name.id)) {
            is_unexplained(stream)
        } else if name.owner != census.owner {
            false
        } else if self.newly_recorded.contains(&name.id) {
            is_unexplained(&name.stream)
        } else if self.abandoned.contains(&name.id) {
            has_lost_node && is_unexplained(&name.stream)
        } else {
            // A failed upload never has messages beyond the end of its stream.
            census.unaccounted.contains(&name.id)
                && census.streams.get(&name.stream).is_some_and(|stream| name.end > stream.end)
        }
    }
}

pub(super) fn inventory_path(owner: u64) -> String {
    format!("inventories/{owner:016x}")
}

impl Hold {
    /// Returns the broker that has lost the held objects, if they are orphans.
    pub(super) fn orphaned_by(&self) -> Option<u64> {
        two_numbers(self.name.strip_prefix("orphans-")?).map(|(owner, _)| owner)
    }
}

impl Tier {
    /// Returns the id of each orphan, with a number that the orphans of one hold share.
    ///
    /// # Errors
    /// A hold cannot be read.
    pub fn orphans(&self) -> Result<BTreeMap<u64, usize>> {
        let mut orphans = BTreeMap::new();
        for (number, hold) in self.holds()?.iter().filter(|hold| hold.orphaned_by().is_some()).enumerate() {
            orphans.extend(self.read_hold(hold)?.numbers.into_iter().map(|id| (id, number)));
        }
        Ok(orphans)
    }

    /// Returns the ids of the objects in a broker's folder if there is no inventory of them, as after release 0.4.
    ///
    /// # Errors
    /// The store does not answer.
    pub fn unaccounted(&self, owner: u64) -> Result<BTreeSet<u64>> {
        let mut ids = BTreeSet::new();
        if !self.store().has(&inventory_path(owner))? {
            self.each_object(owner, &mut |name, _| _ = ids.insert(name.id))?;
        }
        Ok(ids)
    }

    /// Holds these orphans, if there are any. A sweep that is repeated after a crash writes the same hold.
    pub(super) fn hold_orphans(&self, owner: u64, ids: &BTreeSet<u64>) -> Result<()> {
        let Some(first) = ids.first() else { return Ok(()) };
        let about = "objects that streams had before a node or a replica was lost".to_owned();
        let list = List { lifetime_ms: 0, about, numbers: ids.iter().copied().collect() };
        self.write_hold(&format!("orphans-{owner:016x}-{first:016x}"), &list)
    }

    pub(super) fn read_inventory(&self, owner: u64) -> Result<Option<Inventory>> {
        let (store, path) = (self.store(), inventory_path(owner));
        if !store.has(&path)? {
            return Ok(None);
        }
        Inventory::decode(&store.get(&path)?).map(Some).ok_or_else(|| {
            Error(format!("{}/{path} is damaged; delete it unless a stream has lost messages", self.target))
        })
    }

    pub(super) fn write_inventory(&self, owner: u64, inventory: &Inventory) -> Result<()> {
        self.put(&inventory_path(owner), inventory.encode())
    }
}
