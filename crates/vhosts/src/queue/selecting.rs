//! Adds consumers with a selector, and browsers, to a queue; and reads the chunks that they wait for.

use std::sync::Arc;

use posthouse_model::args::selection::Selection;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::Seq;
use posthouse_queue::delivery::consumers::ConsumerId;

use crate::clock::now_ms;
use crate::connection::waker::ConsumerWaker;
use crate::queue::handle::QueueHandle;
use crate::queue::operations::admit_consumer;
use crate::queue::paging::{READ_AGAIN_AFTER, Unread, read_chunk};
use crate::queue::services::Services;
use crate::queue::update::update;
use crate::workers::Stopping;

/// Refuses a selection that makes no sense for a consumer of this queue, which may be one of another node.
pub fn check(queue: &QueueHandle, selection: &Selection, exclusive: bool) -> Result<(), BrokerError> {
    let resource = Resource::queue(&queue.definition.vhost, &queue.definition.name);
    if selection.browses() && exclusive {
        return Err(selection.refusal(resource, "a browser cannot be exclusive"));
    }
    Ok(())
}

/// Adds a consumer with a [checked](check) selection. A browser that comes from another leader has `seen` the messages
/// up to these.
pub fn add_consumer(
    queue: &QueueHandle,
    consumer: ConsumerId,
    waker: ConsumerWaker,
    exclusive: bool,
    mut selection: Selection,
    seen: &[Seq],
) -> Result<(), BrokerError> {
    selection.selector.iter_mut().for_each(|selector| selector.set_clock(now_ms));
    let mut state = queue.lock();
    // A browser is no consumer that would keep the queue from expiring, so it counts like a `basic.get`.
    state.renew_lease();
    let machine = admit_consumer(queue, &mut state, exclusive, Some(&selection))?;
    machine.add_selecting(consumer, waker, exclusive, selection, seen);
    Ok(())
}

/// Chunks read per turn, so that many queues take turns.
const READS_PER_TURN: usize = 16;

/// Reads chunks that searches wait for. Returns whether the queue needs another turn.
pub(crate) fn page_in(services: &Services, queue: &Arc<QueueHandle>, stopping: &Stopping) -> bool {
    let wanted = queue.lock().machine.queue().map(|machine| machine.wanted_by_searches()).unwrap_or_default();
    let mut is_refused = false;
    for &(first_seq, location) in wanted.iter().take(READS_PER_TURN) {
        let chunk = match location.map(|location| read_chunk(services, queue, first_seq, location)) {
            Some(Ok(chunk)) => Some(chunk),
            Some(Err(Unread::Moved)) | None => None,
            Some(Err(Unread::Later)) => {
                is_refused = true;
                continue;
            }
        };
        update(services, queue, |state, effects| {
            if let Some(machine) = state.machine.queue() {
                machine.read_for_searches(first_seq, chunk.as_ref(), &mut effects.consumers);
            }
        });
    }
    if is_refused {
        stopping.pause(READ_AGAIN_AFTER);
    }
    is_refused || wanted.len() > READS_PER_TURN
}
