//! Visits all messages of a running schedule.

use std::ops::ControlFlow;

use posthouse_model::ids::{Seq, first_of_backlog};
use posthouse_model::message::record::Record;
use posthouse_queue::queue::browse::ChunkView;
use posthouse_queue::schedule::Waiting;
use posthouse_storage::segment::Location;
use posthouse_vhosts::queue::paging::{READ_AGAIN_AFTER, Unread};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::schedule::Schedule;

use crate::transfer::schedule::due::{Cache, read_chunk, ready_records};

/// Bytes of records looked at under one lock.
const STEP_BYTES: usize = 1 << 20;

/// Limit of the rounds of a walk. Each visits the messages that have moved during the one before.
const ROUNDS: u32 = 3;

/// Visits all messages, perhaps some twice. For each chunk `look` is first called to decide whether to read it, then
/// with its messages; it may end the walk.
///
/// Slots are visited from the coarsest to the finest, so a message that moves to a finer slot meanwhile is visited
/// there. One that is postponed to a coarser slot, or is moving when it is looked for, is behind the visited part:
/// while any has moved, the walk continues from where it ended. Recurring messages never stop moving, so they wait
/// for the last round.
pub fn walk(
    services: &Services,
    schedule: &Schedule,
    mut look: impl FnMut(&ChunkView<Location>, Option<&[(Waiting, Record<'_>)]>) -> ControlFlow<(), bool>,
) {
    let mut next: Vec<Seq> = (0..=u8::MAX).map(first_of_backlog).collect();
    let mut cache = Cache::new(services);
    for round in 1..=ROUNDS {
        let lock = schedule.moves.lock();
        let (moves, held) = (*lock, (round == ROUNDS).then_some(lock));
        for (slot, from) in (0..=u8::MAX).zip(&mut next).rev() {
            if walk_slot(services, schedule, (slot, from), &mut cache, &mut look).is_break() {
                return;
            }
        }
        if held.is_some() || *schedule.moves.lock() == moves {
            return;
        }
    }
}

/// Visits the messages of a slot from a number on, which it advances.
fn walk_slot(
    services: &Services,
    schedule: &Schedule,
    (slot, from): (u8, &mut Seq),
    cache: &mut Cache,
    look: &mut impl FnMut(&ChunkView<Location>, Option<&[(Waiting, Record<'_>)]>) -> ControlFlow<(), bool>,
) -> ControlFlow<()> {
    let queue = &schedule.queue;
    let bytes_of = |location: Location| location.len as usize;
    loop {
        let found = queue
            .lock()
            .machine
            .queue()
            .map(|machine| machine.peek_backlog(slot, *from, STEP_BYTES, bytes_of));
        let Some((peeked, mut more)) = found else { return ControlFlow::Break(()) };
        for chunk_view in &peeked {
            if look(chunk_view, None)? {
                match read_chunk(services, queue, chunk_view.first_seq, &chunk_view.page_state, cache) {
                    Ok(chunk) => {
                        cache.clear();
                        look(
                            chunk_view,
                            Some(&ready_records(&chunk, chunk_view.first_seq, &chunk_view.ready)),
                        )?;
                    }
                    Err(unread) => {
                        if matches!(unread, Unread::Later) {
                            std::thread::sleep(READ_AGAIN_AFTER);
                        }
                        // It is looked up again, unless it was removed.
                        more = true;
                        break;
                    }
                }
            }
            *from = chunk_view.ready.last().map_or(*from, |ready| ready.last + 1);
        }
        if !more {
            return ControlFlow::Continue(());
        }
    }
}

/// Fills schedules for tests.
#[cfg(any(test, feature = "testing"))]
pub mod testing {
    use std::sync::Arc;

    use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
    use posthouse_queue::chunks::Persistence;

    use crate::transfer::schedule::route::route_with_id;
    use crate::transfer::schedule::walk::*;

    const HEADER: [u8; 14] = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0];

    /// Adds a message with that id. Returns its number and its chunk.
    pub fn push(schedule: &Schedule, slot: u8, id: u64) -> (Seq, Arc<Chunk>) {
        let mut builder = ChunkBuilder::default();
        builder.push(0, 1_000 * id, &route_with_id(b"\0\x01q", id, None, &[]), &HEADER, b"x");
        let chunk = Arc::new(builder.finish());
        let mut state = schedule.queue.lock();
        let seq = state.machine.push_shared(slot, chunk.clone(), Persistence::Transient, 0, &mut Vec::new());
        (seq, chunk)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_queue::schedule::wheel::Place;

    use crate::lifecycle::start::StorageMode;
    use crate::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use crate::transfer::schedule::due::{add_move, commit};
    use crate::transfer::schedule::walk::testing::push;
    use crate::transfer::schedule::walk::*;
    use crate::transfer::{Mode, Transfer};

    #[test]
    fn walk_visits_a_message_postponed_meanwhile() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let schedule = broker.schedule_of(&broker.vhost("/").unwrap()).unwrap();
        push(&schedule, 100, 1);
        let (seq, chunk) = push(&schedule, 5, 2);
        let (mut met, mut moves) = (Vec::new(), 0);
        walk(broker.services(), &schedule, |_, records| {
            let Some(records) = records else { return ControlFlow::Continue(true) };
            met.extend(records.iter().map(|(waiting, _)| waiting.id));
            if moves == 0 {
                moves += 1;
                let mut transfer = Transfer::new(broker.mover(), &schedule.queue, Mode::Ready, 0);
                let (waiting, place) =
                    (Waiting { due_ms: 2_000, id: 2, seq }, Place { slot: 200, start_ms: 0 });
                add_move(&mut transfer, &schedule.queue, &waiting, &chunk.records().next().unwrap(), place);
                commit(&schedule, transfer);
            }
            ControlFlow::Continue(true)
        });
        assert_eq!(met, [1, 2]);
    }
}
