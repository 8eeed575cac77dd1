//! Moves a node's own scheduled messages into the replicated schedule, so that they outlive the node.

use std::ops::ControlFlow;

use posthouse_cluster::lanes::BATCH_BYTES;
use posthouse_model::fail_points;
use posthouse_model::ids::{Seq, backlog_of, join};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, stamp};
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::schedule::Schedule;

use super::route::recurs;
use super::walk::walk;
use crate::cluster::remote::{Moves, Outgoing};
use crate::transfer::Mover;

/// Moves the messages to the replicated schedule. Blocks until its leader has answered, or the broker stops.
/// None becomes due here meanwhile.
pub fn hand_on(own: &Schedule, mover: Mover<'_>, shared: &Schedule) {
    if !mover.awaits_disk(Some(&own.queue), &shared.queue) {
        hand_on_some(own, mover, shared, false);
    }
}

/// Hands on the recurring messages, if the node's last run may have ended while it did so. The replicated schedule
/// drops those that it has already, which would otherwise recur in both schedules for ever.
pub(crate) fn hand_on_doubtful(own: &Schedule, mover: Mover<'_>, shared: &Schedule) {
    hand_on_some(own, mover, shared, true);
}

fn hand_on_some(own: &Schedule, mover: Mover<'_>, shared: &Schedule, only_doubtful: bool) {
    let _leaving = own.leaving.lock();
    let turn = own.turn.lock();
    let mut step = (ChunkBuilder::default(), Vec::new());
    walk(mover.services, own, |chunk, records| {
        if only_doubtful && chunk.ready.iter().all(|run| !run.redelivered) {
            return ControlFlow::Continue(false);
        }
        for (waiting, record) in records.unwrap_or_default() {
            if only_doubtful && !recurs(record) {
                continue;
            }
            // A crash may leave the message in both schedules, and a consumer may get either copy first. The twin of a
            // recurring message is dropped, so that message is marked only if an earlier start may have handed it on.
            let run = chunk.ready.get(chunk.ready.partition_point(|run| run.last < waiting.seq));
            let may_come_twice = !recurs(record) || run.is_some_and(|run| run.redelivered);
            let mark = if may_come_twice { FLAG_MAYBE_DELIVERED } else { 0 };
            let stamp = stamp(waiting.due_ms, record.publisher());
            step.0.push(record.flags() | mark, stamp, record.routes(), record.header(), record.body());
            step.1.push(waiting.seq);
        }
        if step.0.bytes().len() >= BATCH_BYTES {
            send(own, mover, shared, std::mem::take(&mut step))?;
        }
        ControlFlow::Continue(true)
    });
    let _ = send(own, mover, shared, step);
    drop(turn);
    own.waker.wake_by(0);
}

/// Sends messages to the leader, and removes those that it has taken.
fn send(
    own: &Schedule,
    mover: Mover<'_>,
    shared: &Schedule,
    (records, seqs): (ChunkBuilder, Vec<Seq>),
) -> ControlFlow<()> {
    let Some(shard) = mover.leader_of(&shared.queue).filter(|_| !seqs.is_empty()) else {
        return ControlFlow::Break(());
    };
    let (moves, origins) = (Moves::default(), seqs.iter().map(|&seq| (0, seq)).collect());
    moves.send(&shard, Outgoing { origins, ..Outgoing::moved_to(shared.queue.clone(), &records) });
    if !moves.wait(|| mover.workers.are_stopping()) {
        if let Some(queue) = own.queue.lock().machine.queue() {
            seqs.iter().for_each(|&seq| queue.maybe_moved(seq));
        }
        return ControlFlow::Break(());
    }
    fail_points::reach("schedule.handed_on");
    let (mut refused, mut taken) = (moves.session.take_refused().into_iter().peekable(), Vec::new());
    for seq in seqs.into_iter().filter(|&seq| refused.next_if_eq(&(0, seq)).is_none()) {
        join(&mut taken, seq, seq);
    }
    // A record of the log is about one slot.
    for of_slot in taken.chunk_by(|(a, _), (b, _)| backlog_of(*a) == backlog_of(*b)) {
        operations::remove(mover.services, &own.queue, of_slot);
    }
    own.forget_departed(taken.iter().flat_map(|&(first, last)| first..=last));
    ControlFlow::Continue(())
}
