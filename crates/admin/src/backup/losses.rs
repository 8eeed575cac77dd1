//! Counts what pruning backups, cancelling a backup and releasing a hold would lose. All functions block.

use std::collections::BTreeMap;

use posthouse_backup::manifest::Manifest;
use posthouse_backup::target::Target;
use posthouse_backup::tiered::Unheld;
use posthouse_backup::{Repository, Result};
use posthouse_node::broker::Broker;
use posthouse_runtime::Parts;
use posthouse_tiering::{needed_objects, objects_of, status};
use posthouse_vhosts::queue::handle::QueueDefinition;

use super::{Backups, Order, RUNNING, identity};
use crate::losses::Loss;

/// Returns the backups that a pruning would delete. The arguments are those of [`Repository::prunable`].
///
/// # Errors
/// The target or a manifest cannot be read.
pub fn of_pruning(
    repository: &Repository,
    keep: usize,
    may_go: &dyn Fn(&Manifest) -> bool,
) -> Result<Vec<Loss>> {
    let loss = |manifest: &Manifest| {
        let tiered = match manifest.tiered_bytes() {
            0 => String::new(),
            bytes => format!(", which holds {bytes} bytes of tiered objects"),
        };
        Loss::new(1, "backups", format!("{} of broker {}{tiered}", manifest.id, manifest.broker))
    };
    Ok(repository.prunable(keep, may_go)?.iter().rev().map(loss).collect())
}

impl Backups {
    /// Returns the older backups that would be pruned after a whole new one.
    ///
    /// # Errors
    /// There is no target, the broker is paused, or the target cannot be read.
    pub fn losses_of_backup(&self, order: &Order) -> Result<Vec<Loss>> {
        let (broker, to, keep) = self.resolve(order)?;
        let is_new = matches!(&to, Target::Directory(path) if !path.exists());
        let Some(keep) = keep.filter(|_| !is_new) else { return Ok(Vec::new()) };
        let own = identity(&broker);
        of_pruning(&Repository::open(&to, &self.s3, None)?, keep.get() - 1, &|other| other.broker == own)
    }

    /// Returns the backup that [`Self::cancel`] would end, if one is running.
    pub fn loss_of_cancelling(&self) -> Option<Loss> {
        let row = self.list().pop().filter(|row| row.state == RUNNING)?;
        Some(Loss::new(1, "unfinished backups", format!("{} in {}", row.id, row.to)))
    }
}

/// Returns the objects of each stream that sweeps would delete after the release of a hold.
///
/// # Errors
/// The release would be refused, or the store does not answer.
pub fn of_release(broker: &Broker, parts: &Parts, hold: &str) -> Result<Vec<Loss>> {
    const WHAT: &str = "tiered objects";
    let store = status::required(broker, parts.objects())?;
    let own = store.run()?.owner;
    let Some(unheld) = store.tier().unheld_after(hold, own)? else {
        return Ok(vec![Loss::uncounted(WHAT, "streams that only a newer copy of the data directory has")]);
    };
    let ((needed, is_complete), mut by_stream) = (needed_objects(broker, store), BTreeMap::new());
    for Unheld { name, keeper } in unheld.into_iter().filter(|object| !needed.contains(&object.name.id)) {
        let (count, first, end) =
            by_stream.entry((name.owner, name.stream, keeper)).or_insert((0, u64::MAX, 0));
        (*count, *first, *end) = (*count + 1, name.first.min(*first), name.end.max(*end));
    }
    let (names, mut losses) = (stream_names(broker, own), Vec::new());
    for ((owner, stream, keeper), (count, first, end)) in by_stream {
        let stream = names.get(&(owner, stream)).cloned().unwrap_or_else(|| unknown_stream(owner, stream));
        let condition = match keeper {
            Some(keeper) => format!(", unless broker-{keeper:016x} still has them"),
            None if is_complete => String::new(),
            None => ", unless a node that has not answered still has them".to_owned(),
        };
        let last = end.saturating_sub(1);
        losses.push(Loss::new(count, WHAT, format!("{stream}, offsets {first} to {last}{condition}")));
    }
    Ok(losses)
}

/// Names the streams that this node knows, by the owner and the stream id in the names of their objects.
fn stream_names(broker: &Broker, own: u64) -> BTreeMap<(u64, u64), String> {
    let mut names = BTreeMap::new();
    for stream in broker.vhosts().all_queues().filter(|queue| queue.is_stream) {
        let objects = objects_of(&stream).unwrap_or_default();
        let ids = objects.iter().map(|object| (object.name.owner, object.name.stream));
        for id in ids.chain([(own, stream.lasting_id().0)]) {
            names.entry(id).or_insert_with(|| named_stream(&stream.definition));
        }
    }
    names
}

pub(super) fn named_stream(stream: &QueueDefinition) -> String {
    format!("stream '{}' in vhost '{}'", stream.name, stream.vhost)
}

/// Names a stream by the common beginning of its objects' names.
pub(super) fn unknown_stream(owner: u64, stream: u64) -> String {
    format!("streams/{owner:016x}/{stream:x}-*")
}
