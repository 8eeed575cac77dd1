//! A round of repairs: from the files that have failed a read to a checkpoint that no longer names them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use posthouse_model::fail_points;
use posthouse_node::broker::Broker;
use posthouse_storage::StorageError;
use posthouse_storage::engine::MessageStore;
use posthouse_storage::segment::{SegmentId, SegmentStore, is_damage};
use tracing::{error, warn};

use super::blocks::{Block, FILES_PER_LISTING};
use super::rebuilding::Rebuilder;
use super::state::{Damage, Damaged};
use crate::repair::state::Repairs;

/// The pause before a replica's block is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// How often damaged files are read again: an operator may have put one back, or a snapshot may have borrowed from it.
const SURVEY_PERIOD: Duration = Duration::from_secs(60);

/// Repairs a file that is damaged somewhere. Returns whether no queue needs it any more. Blocks.
pub fn mend(broker: &Broker, repairs: &Repairs, file: SegmentId) -> bool {
    let Some(segments) = broker.segments() else { return false };
    segments.suspect(file, 0);
    run(broker, repairs, &mut repairs.damage.lock());
    !segments.live_files().contains(&file)
}

/// Runs a round, if there is new damage or it is time to try again.
pub(super) fn run(broker: &Broker, repairs: &Repairs, damage: &mut Damage) {
    let Some(messages) = broker.store().storage().map(|storage| &storage.messages) else { return };
    let (segments, is_due) =
        (messages.segments(), |at: Option<Instant>, time| at.is_none_or(|at| at.elapsed() >= time));
    let mut suspects = segments.take_suspects();
    damage.blocks.values().for_each(|known| _ = suspects.remove(&known.block.place()));
    let is_sound = damage.files.is_empty() && damage.blocks.is_empty() && damage.unsaved == 0;
    if suspects.is_empty() && (is_sound || !is_due(damage.tried_at, RETRY)) {
        return;
    }
    let mut files: BTreeSet<_> = suspects.into_iter().map(|(file, _)| file).collect();
    if is_due(damage.surveyed_at, SURVEY_PERIOD) {
        damage.surveyed_at = Some(Instant::now());
        files.extend(&damage.files);
    }
    for some in Vec::from_iter(files.iter().copied()).chunks(FILES_PER_LISTING) {
        survey(broker, segments, damage, &some.iter().copied().collect());
    }
    show(repairs, damage);
    rebuild_all(broker, repairs, messages, damage, &files);
    if damage.unsaved > 0 || !files.is_empty() {
        fail_points::reach("repair.replaced");
        if check_saved(broker, messages.evacuate(broker, files)) {
            damage.unsaved = 0;
        }
    }
    let live = segments.live_files();
    damage.files.retain(|file| live.binary_search(file).is_ok());
    damage.tried_at = Some(Instant::now());
    show(repairs, damage);
    if let Some(replicas) = broker.services().groups().and_then(|groups| groups.shared_replicas()) {
        replicas.set_unreadable(repairs.damaged_groups.lock().clone());
    }
}

/// Returns whether a checkpoint was written, and ends the broker if its disk has failed.
pub(super) fn check_saved<T>(broker: &Broker, result: Result<T, StorageError>) -> bool {
    if let Err(problem) = &result
        && !problem.is_transient()
        && !matches!(problem, StorageError::Stopped { .. })
    {
        broker.fatal(&problem.to_string());
    }
    result.is_ok()
}

fn show(repairs: &Repairs, damage: &Damage) {
    repairs.row.lock().damaged_blocks = damage.blocks.len() as u64 + damage.unsaved;
    let groups = damage.blocks.values().filter_map(|known| known.block.queue.definition.replication_group());
    *repairs.damaged_groups.lock() = groups.map(|group| group.get()).collect();
}

/// Finds the damaged blocks of some files, and logs the first one of each queue in each.
fn survey(broker: &Broker, segments: &SegmentStore, damage: &mut Damage, files: &BTreeSet<SegmentId>) {
    files.iter().for_each(|file| segments.condemn(*file));
    damage.files.extend(files);
    let mut logged = BTreeSet::new();
    for block in Block::list(broker.vhosts().all_queues(), files) {
        let key = (block.queue.id, block.first_seq);
        let is_known = damage.blocks.get(&key).is_some_and(|known| known.block.location == block.location);
        if !is_known && let Some(problem) = block.verify(segments).err().filter(is_damage) {
            if logged.insert((block.queue.id, block.location.file)) {
                error!(queue = %block.queue.definition.name, %problem, "damage found in a segment");
            }
            damage.blocks.insert(key, Damaged { block, problem: problem.to_string(), lag: None });
        }
    }
}

/// Tries the blocks of replicas, and all in the files that were just `surveyed`.
fn rebuild_all(
    broker: &Broker,
    repairs: &Repairs,
    messages: &MessageStore,
    damage: &mut Damage,
    surveyed: &BTreeSet<SegmentId>,
) {
    let (mut rebuilder, mut repaired) = (Rebuilder::new(broker, messages), BTreeMap::new());
    damage.blocks.retain(|_, known| {
        let queue = known.block.queue.clone();
        let may_succeed =
            queue.definition.replication_group().is_some() || surveyed.contains(&known.block.location.file);
        let is_tried = may_succeed && !broker.workers().are_stopping();
        match is_tried.then(|| rebuilder.rebuild(known)).flatten() {
            None if known.block.needed().is_some() => return true,
            None => {}
            Some(0) => {
                repairs.row.lock().repairs += 1;
                *repaired.entry(queue.definition.name.clone()).or_insert(0) += 1;
            }
            Some(messages) => {
                let (queue, problem) = (&queue.definition.name, &known.problem);
                error!(%queue, messages, %problem, "messages lost to a damaged segment");
            }
        }
        damage.unsaved += 1;
        false
    });
    repaired.iter().for_each(|(queue, blocks)| warn!(%queue, blocks, "damage repaired from a sound copy"));
}
