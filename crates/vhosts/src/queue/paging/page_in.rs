//! Pages messages in from segments, and reads chunks of which a queue needs details.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::queue::Queue;
use posthouse_storage::StorageError;
use posthouse_storage::segment::{Location, SegmentStore, is_damage};
use tracing::error;

use crate::connection::waker::ConsumerWaker;
use crate::queue::handle::{Machine, QueueHandle};
use crate::queue::paging::{request_page_in, survey};
use crate::queue::services::Services;
use crate::queue::update::update;
use crate::queue::{expiry, selecting, streams};
use crate::workers::Stopping;

/// Bytes read ahead of the cursor.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// Small blocks enter their queue together, about so many bytes at a time, or consumers would be woken for each.
const LOADED_BYTES: usize = 128 << 10;

/// Pause after the system refused a read.
pub const READ_AGAIN_AFTER: std::time::Duration = std::time::Duration::from_millis(100);

/// Reads the chunks that a queue needs. Returns whether it needs another turn.
pub fn page_in(
    services: &Services,
    queue: &Arc<QueueHandle>,
    segments: &SegmentStore,
    stopping: &Stopping,
) -> bool {
    if queue.has_stream_here {
        return streams::page_in(services, queue, segments, stopping);
    }
    // Repeats for chunks that were rewritten to another segment meanwhile.
    while read_planned(services, queue, segments, stopping) && !stopping.is_requested() {}
    selecting::page_in(services, queue, stopping)
}

/// Reads some chunks of which the queue does not know the details, and requests a later turn for the next ones.
pub fn survey_queue(
    services: &Services,
    queue: &Arc<QueueHandle>,
    segments: &SegmentStore,
    stopping: &Stopping,
) {
    let bytes_of = |location: Location| location.len as usize;
    let plan = queue.lock().machine.queue().map(|machine| machine.plan_survey(READ_AHEAD_BYTES, bytes_of));
    let Some(plan) = plan.filter(|plan| !plan.is_empty()) else { return };
    let mut refused = false;
    for (first_seq, location) in plan {
        let read = segments.read(&location, queue.id, first_seq);
        let done = update(services, queue, |state, effects| {
            let Some(machine) = state.machine.queue() else { return };
            match read {
                Ok(chunk) => machine.surveyed(first_seq, &chunk),
                // Moved to another segment, or settled, meanwhile.
                Err(_) if !machine.lies_at(first_seq, location) => {}
                Err(problem) => match note_failed_read(services, queue, &problem) {
                    FailedRead::TryAgain | FailedRead::OnOtherNodes => refused = true,
                    FailedRead::Damage => {
                        discard_unreadable(queue, machine, first_seq, &problem, &mut effects.consumers);
                    }
                },
            }
            machine.enforce_limits();
            expiry::expire_now(services, queue, state);
        });
        if done.is_none() {
            return;
        }
    }
    if refused {
        stopping.pause(READ_AGAIN_AFTER);
    }
    survey(services, queue, &mut queue.lock());
}

/// Removes a chunk that cannot be read, and logs the loss.
fn discard_unreadable(
    queue: &QueueHandle,
    machine: &mut Queue<Location, ConsumerWaker>,
    first_seq: Seq,
    problem: &StorageError,
    wakes: &mut Vec<ConsumerWaker>,
) {
    let messages = machine.lost(first_seq, wakes);
    error!(queue = %queue.definition.name, messages, %problem, "messages lost to a damaged segment");
}

/// Why a chunk was not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unread {
    /// The chunk was removed, or moved.
    Moved,
    /// The chunk cannot be read now.
    Later,
}

/// Reads one chunk from its segment. If that is damaged, its messages are removed, unless other nodes have them.
pub fn read_chunk(
    services: &Services,
    queue: &Arc<QueueHandle>,
    first_seq: Seq,
    location: Location,
) -> Result<Arc<Chunk>, Unread> {
    let Some(segments) = services.segments() else { return Err(Unread::Moved) };
    let problem = match segments.read(&location, queue.id, first_seq) {
        Ok(chunk) => return Ok(Arc::new(chunk)),
        Err(problem) => problem,
    };
    let unread = update(services, queue, |state, effects| {
        let is_there = state.machine.lies_at(first_seq, location);
        if is_there && note_failed_read(services, queue, &problem) != FailedRead::Damage {
            return Some(Unread::Later);
        }
        match &mut state.machine {
            _ if !is_there => {}
            Machine::Queue(machine) => {
                discard_unreadable(queue, machine, first_seq, &problem, &mut effects.consumers);
            }
            Machine::Stream(stream) => {
                streams::discard_unreadable(queue, stream, first_seq, &problem, &mut effects.consumers);
            }
        }
        None
    });
    Err(unread.flatten().unwrap_or(Unread::Moved))
}

/// Reads the chunks that the queue needs next. Returns whether that must be repeated.
fn read_planned(
    services: &Services,
    queue: &Arc<QueueHandle>,
    segments: &SegmentStore,
    stopping: &Stopping,
) -> bool {
    let plan = update(services, queue, |state, effects| {
        state.paging_in = false;
        let machine = state.machine.queue()?;
        let plan = machine.plan_page_in(READ_AHEAD_BYTES, |location| location.len as usize);
        if plan.is_empty() {
            // With nothing to read, after a purge for example, the loop below would notify no session.
            effects.sessions.extend(state.getting.take());
        }
        Some(plan)
    });
    let plan = plan.flatten().unwrap_or_default();
    segments.will_read(&plan.iter().map(|(_, location)| *location).collect::<Vec<_>>());
    let (mut again, mut refused, mut is_damaged) = (false, false, false);
    let (mut plan, mut reads) = (plan.into_iter().peekable(), Vec::new());
    while plan.peek().is_some() {
        let mut bytes = 0;
        while let Some((first_seq, location)) = plan.next_if(|_| bytes < LOADED_BYTES) {
            bytes += location.len as usize;
            reads.push((first_seq, location, segments.read(&location, queue.id, first_seq)));
        }
        let done = update(services, queue, |state, effects| {
            let machine = state.machine.queue()?;
            for (first_seq, location, read) in reads.drain(..) {
                match read {
                    Ok(chunk) => machine.loaded(first_seq, Arc::new(chunk), &mut effects.consumers),
                    Err(_) if !machine.not_paged_in(first_seq, location) => again = true,
                    Err(problem) => match note_failed_read(services, queue, &problem) {
                        FailedRead::OnOtherNodes => is_damaged = true,
                        FailedRead::TryAgain => {
                            error!(queue = %queue.definition.name, %problem, "cannot read messages, will retry");
                            refused = true;
                        }
                        FailedRead::Damage => {
                            discard_unreadable(queue, machine, first_seq, &problem, &mut effects.consumers);
                        }
                    },
                }
            }
            if is_damaged && !state.machine.is_following() {
                // In a later turn, because other queues and snapshots wait for this one.
                request_page_in(services, queue, state);
            }
            effects.sessions.extend(state.getting.take());
            Some(())
        });
        if done.flatten().is_none() {
            return false;
        }
    }
    if refused || is_damaged {
        stopping.pause(READ_AGAIN_AFTER);
    }
    again || refused
}

/// The consequence of a failed read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedRead {
    /// The messages are intact; the system lacks something, such as file descriptors.
    TryAgain,
    /// The messages are damaged here, and stay in the queue until their block is repaired or its database is reread.
    OnOtherNodes,
    /// The messages are lost.
    Damage,
}

/// Judges a failed read of a block that the queue still has. The segments have noted it for its repair.
pub(crate) fn note_failed_read(
    services: &Services,
    queue: &QueueHandle,
    problem: &StorageError,
) -> FailedRead {
    let has_replicas =
        queue.definition.replication_group().is_some() && services.groups().is_some_and(|it| it.are_shared());
    let database = services.databases().zip(queue.definition.group).and_then(|(all, group)| all.get(group));
    let is_read_again = || database.inspect(|database| database.reload()).is_some();
    match after_failed_read(problem) {
        FailedRead::Damage if is_read_again() || has_replicas => FailedRead::OnOtherNodes,
        failed => failed,
    }
}

/// Decides whether a failed read is tried again or counts as damage.
pub fn after_failed_read(problem: &StorageError) -> FailedRead {
    if is_damage(problem) { FailedRead::Damage } else { FailedRead::TryAgain }
}
