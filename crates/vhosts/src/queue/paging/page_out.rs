//! Pages messages out to segments.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_queue::chunks::Persistence;
use posthouse_queue::queue::Queue;
use posthouse_queue::queue::paging::ToWrite;
use posthouse_storage::StorageError;
use posthouse_storage::segment::{BlockIn, Class, Location, SegmentStore};
use tracing::error;

use crate::connection::waker::ConsumerWaker;
use crate::queue::handle::{Machine, QueueGuard, QueueHandle};
use crate::queue::paging::{in_memory_bytes, pace, release};
use crate::queue::services::Services;
use crate::queue::streams;
use crate::queue::update::resume_publishers;

/// Bytes written per turn, so that many queues take turns.
pub(crate) const WRITE_BYTES: usize = 2 << 20;

/// Writes a queue's excess to segments, in turns with other queues.
pub fn page_out(
    services: &Services,
    queue: &Arc<QueueHandle>,
    segments: &SegmentStore,
    over_budget: impl Fn() -> bool,
) {
    if queue.has_stream_here {
        return streams::page_out(services, queue, segments, over_budget);
    }
    let plan = |machine: &mut Machine| {
        let mut writes = Vec::new();
        let in_memory = in_memory_bytes(machine, over_budget());
        if let Some(machine) = machine.queue() {
            machine.plan_page_out(in_memory, WRITE_BYTES, &mut writes);
        }
        writes
    };
    in_turns(queue, plan, |writes| write_chunks(services, queue, segments, &writes, true));
}

/// Plans writes under the queue's lock, and writes without it, until there is nothing left to write.
pub(crate) fn in_turns<T>(
    queue: &QueueHandle,
    plan: impl Fn(&mut Machine) -> Vec<T>,
    write: impl Fn(Vec<T>) -> Result<(), StorageError>,
) {
    loop {
        let mut state = queue.lock();
        let writes = if state.deleted { Vec::new() } else { plan(&mut state.machine) };
        if writes.is_empty() {
            return end_page_out(state);
        }
        drop(state);
        if let Err(problem) = write(writes) {
            // The messages stay in memory; the memory watermark throttles publishers.
            error!(queue = %queue.definition.name, %problem, "cannot write messages to a segment");
            return end_page_out(queue.lock());
        }
    }
}

fn end_page_out(mut state: QueueGuard<'_>) {
    state.paging_out = false;
    resume_publishers(state);
}

/// Writes chunks of one queue to segments and records their locations.
pub fn write_chunks(
    services: &Services,
    queue: &QueueHandle,
    segments: &SegmentStore,
    writes: &[ToWrite],
    evict: bool,
) -> Result<(), StorageError> {
    for persistence in [Persistence::Persistent, Persistence::Transient] {
        let of_class: Vec<&ToWrite> = writes.iter().filter(|w| w.persistence == persistence).collect();
        if of_class.is_empty() {
            continue;
        }
        let blocks: Vec<BlockIn> = of_class
            .iter()
            .map(|w| {
                let (first_seq, chunk) = (w.first_seq, w.chunk.clone());
                BlockIn { queue: queue.id, first_seq, chunk, summary: Vec::new() }
            })
            .collect();
        let class = match persistence {
            Persistence::Persistent if !queue.definition.is_in_database() => Class::Durable,
            _ => Class::Transient,
        };
        let locations = segments.write_at(pace(services, queue), class, &blocks)?;
        let mut state = queue.lock();
        for (write, location) in of_class.iter().zip(locations) {
            if let Some(machine) = state.machine.queue() {
                note_written((queue, machine), segments, write.first_seq, location, evict);
            }
        }
        release(&mut state, segments);
    }
    Ok(())
}

/// Records where a chunk was written. A chunk in a durable segment survives a restart, so a copy that was written to a
/// transient one meanwhile is released. The messages of a database are in transient ones only.
pub fn note_written(
    (queue, machine): (&QueueHandle, &mut Queue<Location, ConsumerWaker>),
    segments: &SegmentStore,
    first_seq: Seq,
    location: Location,
    evict: bool,
) {
    match location.class {
        Class::Transient if machine.is_persisted(first_seq) && !queue.definition.is_in_database() => {
            segments.release(&location)
        }
        Class::Transient => machine.written(first_seq, location, evict),
        Class::Durable => {
            machine.written(first_seq, location, evict);
            machine.mark_persisted(first_seq);
        }
    }
}
