//! What a receiver does with the queues that a snapshot is about to replace.

use posthouse_model::ids::{Lsn, QueueId, backlog_of, first_of_backlog};
use posthouse_model::queue_record::QueueRecord;
use posthouse_storage::StorageError;
use posthouse_storage::checkpoint::BlockRef;
use posthouse_storage::segment::SegmentStore;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::{paging, streams};

use super::numbers;
use super::parts::CopiedState;

/// Writes a queue's messages to segments that are in none, so that they can be borrowed.
pub(super) fn store(
    services: &Services,
    queue: &QueueHandle,
    segments: &SegmentStore,
) -> Result<(), StorageError> {
    let (mut state, mut blocks) = (queue.lock(), Vec::new());
    if let Some(machine) = state.machine.queue() {
        machine.close_tails_below(Lsn::MAX);
    } else if let Some(stream) = state.machine.stream() {
        stream.plan_migration(Lsn::MAX, &mut blocks);
    }
    let all = state.machine.blocks();
    drop(state);
    let chunks = all.to_migrate(Lsn::MAX);
    drop(all);
    match blocks.is_empty() {
        true => paging::write_chunks(services, queue, segments, &chunks, true),
        false => streams::write(services, queue, segments, blocks),
    }
}

/// Returns a queue's blocks that are not known to be damaged, by priority. They stay in their segments until the caller
/// releases them, whatever happens to the queue.
pub(super) fn borrow(queue: &QueueHandle, segments: &SegmentStore) -> Vec<(QueueId, Vec<BlockRef>)> {
    let state = queue.lock();
    let taken = (!state.deleted).then(|| state.machine.states(queue.id, 0, now_ms()));
    drop(state);
    let mut backlogs = taken.map_or_else(Vec::new, |taken| taken.finish());
    // Only the queue's lock keeps a block alive until it is lent. One that has moved meanwhile counts as lacking.
    let lend = |block: &BlockRef| {
        let state = queue.lock();
        !state.deleted
            && state.machine.lies_at(block.first_seq, block.location)
            && segments.lend(&block.location)
    };
    backlogs.iter_mut().for_each(|backlog| backlog.blocks.retain(lend));
    backlogs.into_iter().map(|backlog| (backlog.id, backlog.blocks)).collect()
}

/// Removes the messages from a follower's queue that its leader has removed. Those removals are committed, and applying
/// their entries afterwards changes nothing.
pub(super) fn remove_like(leader: &CopiedState, queue: &QueueHandle, segments: &SegmentStore) {
    let mut state = queue.lock();
    if state.deleted || !state.machine.is_following() {
        return;
    }
    let removed: Vec<_> = match state.machine.stream() {
        Some(stream) => {
            leader.floor.min(stream.next_seq()).checked_sub(1).map(|last| (0, last)).into_iter().collect()
        }
        None => {
            let all = first_of_backlog(backlog_of(leader.next_seq))..leader.next_seq;
            let gaps = numbers::gaps(numbers::present(&leader.blocks, all.clone()), all);
            gaps.map(|gap| (gap.start, gap.end - 1)).collect()
        }
    };
    // A follower has no consumers to wake.
    state.machine.apply(QueueRecord::Removed(removed.into()), 0, &mut Vec::new());
    paging::release(&mut state, segments);
}
