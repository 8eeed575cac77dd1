//! Takes messages for a reader of a stream, and unpacks them where it must.
//!
//! The reader's own thread unpacks, between two locks of the stream. So the work spreads over the cores, needs no
//! wake-up, and does not hold up the threads that read for all queues.

use std::sync::Arc;

use posthouse_cluster::consuming::UNREADABLE;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::stream::unpacking::Unreadable;
use tracing::error;

use crate::queue::handle::{QueueHandle, QueueState};
use crate::queue::packing::unpack;
use crate::queue::paging::stream_cache;
use crate::queue::services::Services;
use crate::queue::update::{Effects, update};

/// Like [`update`], for a `take` of a reader. If that has got nothing because of a pack, it is repeated once, with the
/// pack unpacked or with the reader's [failure](failure_of).
pub fn take<R>(
    services: &Services,
    queue: &Arc<QueueHandle>,
    reader: ConsumerId,
    mut take: impl FnMut(&mut QueueState, &mut Effects<'_>) -> R,
) -> Option<R> {
    let (taken, unpacking) = update(services, queue, |state, effects| {
        (take(state, effects), state.machine.stream().and_then(|stream| stream.unpacking_for(reader)))
    })?;
    let Some(unpacking) = unpacking else { return Some(taken) };
    unpacking.run(unpack);
    update(services, queue, |state, effects| {
        if let Some(failure) = state.machine.stream().and_then(|stream| stream.unpacked(reader)) {
            error!(problem = %describe(queue, &failure), "readers of a stream are stopped");
        }
        let taken = take(state, effects);
        if let Some(stream) = state.machine.stream().filter(|_| stream_cache::is_crowded(services)) {
            stream.trim_unpacked(stream_cache::share(services, 0));
        }
        taken
    })
}

/// Returns why a reader of a locked stream cannot go on.
pub fn failure_of(queue: &QueueHandle, state: &mut QueueState, reader: ConsumerId) -> Option<String> {
    Some(describe(queue, state.machine.stream()?.failure_of(reader)?))
}

pub(super) fn describe(queue: &QueueHandle, Unreadable { numbers, error }: &Unreadable) -> String {
    let (name, vhost) = (&queue.definition.name, &queue.definition.vhost);
    format!(
        "{UNREADABLE} {} to {} of stream '{name}' in vhost '{vhost}': {error}",
        numbers.start,
        numbers.end - 1
    )
}
