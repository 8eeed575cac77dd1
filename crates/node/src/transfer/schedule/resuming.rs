//! Gives recurring messages to another user, who then publishes their copies.

use posthouse_auth::authorities::Identity;
use posthouse_model::ids::Seq;
use posthouse_queue::schedule::wheel::place;
use posthouse_storage::StorageError;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::paging::Unread;
use posthouse_vhosts::schedule::Schedule;

use super::due::{Cache, KEPT_FLAGS, commit, read_chunk};
use super::route::{Login, Series, id_of, route_of, route_with_id};
use crate::transfer::{self, Mode, Mover, Moving, Target, Targets, Transfer};

/// Bytes of records that are rewritten in one step.
const STEP_BYTES: usize = 1 << 20;

/// Gives the recurring messages with these numbers to a stored user. Returns how many of them were still in their
/// places and could be read. Blocks until the change is durable.
///
/// # Errors
/// The log has failed.
pub fn give_to(
    mover: Mover<'_>,
    schedule: &Schedule,
    seqs: &[Seq],
    user: &Identity,
) -> Result<u64, StorageError> {
    let (services, queue) = (mover.services, &schedule.queue);
    let (mut cache, mut rest, mut given) = (Cache::new(services), seqs, 0);
    while !rest.is_empty() {
        let (turn, now_ms, step) = (schedule.turn.lock(), now_ms(), rest);
        let mut transfer = Transfer::new(mover, queue, Mode::Ready, now_ms);
        let (mut bytes, mut places) = (0, Vec::new());
        while let Some((&seq, others)) = rest.split_first().filter(|_| bytes < STEP_BYTES) {
            let located = queue.lock().machine.queue().and_then(|machine| machine.locate(seq));
            let read =
                located.map(|(first, at)| (first, read_chunk(services, queue, first, &at, &mut cache)));
            if !matches!(read, Some((_, Err(Unread::Moved)))) {
                rest = others;
            }
            let Some((first_seq, Ok(chunk))) = read else { continue };
            let found = chunk.find((seq - first_seq) as u32).and_then(|found| chunk.record_at(found.offset));
            let Some(record) = found else { continue };
            let Some(mut series) = Series::of(&record) else { continue };
            if series.owner.user != user.user || series.owner.login == Login::Foreign {
                (series.owner.user, series.owner.login) = (user.user.clone(), Login::Stored);
            }
            let (route, due_ms) = (route_of(&record), record.received_ms().max(now_ms));
            let (route, hidden_keys) = route.split_at(record.route().len());
            let route = route_with_id(route, id_of(&record), Some(&series), hidden_keys);
            let place = place(now_ms, due_ms);
            let moving = Moving {
                flags: record.flags() & KEPT_FLAGS,
                waits_until_ms: Some(due_ms),
                publisher: user.number,
                route: &route,
                ..Moving::of(seq, &record)
            };
            transfer.add(&Targets::from_iter([Target::at(queue.clone(), place.slot)]), moving);
            places.push(place);
            bytes += record.len();
        }
        given += commit(schedule, transfer).done.moved;
        schedule.forget_departed(step[..step.len() - rest.len()].iter().copied());
        drop(turn);
        places.into_iter().for_each(|place| schedule.arrived(place));
        schedule.waker.wake_by(0);
        services.sync()?;
        transfer::finish(services, queue, services.completed());
    }
    Ok(given)
}
