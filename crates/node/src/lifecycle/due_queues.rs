//! The thread that handles queues in which something is due: messages expire, delays end, unused queues are deleted.

use std::sync::Arc;
use std::time::Duration;

use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::expiry;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::is_session;
use posthouse_vhosts::queue::update::update;
use posthouse_vhosts::workers::Stopping;

use crate::broker::Broker;
use crate::broker::declare::mqtt_groups;

/// Queues that are due within this time are handled together.
const PAUSE: Duration = Duration::from_millis(5);

/// Pause while the log has too much to write.
const CONGESTED_PAUSE: Duration = Duration::from_millis(10);

/// Starts the thread.
pub(crate) fn start(broker: &Arc<Broker>) -> std::io::Result<()> {
    let (timers, weak) = (broker.services().timers().due(), Arc::downgrade(broker));
    broker.workers().spawn("expiry", move |stopping| {
        if !Broker::await_cluster(&weak) {
            return;
        }
        while let Some(due) = timers.wait()
            && Broker::await_cluster(&weak)
        {
            let Some(broker) = weak.upgrade() else { return };
            for queue in due {
                if stopping.is_requested() {
                    return;
                }
                handle_due(&broker, &queue, stopping);
            }
            drop(broker);
            if !stopping.pause(PAUSE) {
                return;
            }
        }
    })
}

/// Runs a queue's due expirations and delays, unless a stop ends it early.
fn handle_due(broker: &Broker, queue: &Arc<QueueHandle>, stopping: &Stopping) {
    let services = broker.services();
    while update(services, queue, |state, _| expiry::expire(services, queue, state, now_ms())) == Some(true) {
        while broker.is_congested() {
            // A full disk may stall the log indefinitely.
            if !stopping.pause(CONGESTED_PAUSE) {
                return;
            }
        }
    }
    let is_over = update(services, queue, |state, effects| {
        if let Some(absences) = broker.absences.get().filter(|_| state.lease_left_ms() == Some(0)) {
            absences.extend_lease(queue, state);
        }
        expiry::await_lease(effects, queue, state);
        state.lease_left_ms() == Some(0)
    });
    if is_over == Some(true)
        && let Ok(vhost) = broker.vhost(&queue.definition.vhost)
    {
        // A queue that was used meanwhile stays. Nothing is refused.
        let _ = broker.remove_queue_if(&vhost, queue, |state, topology| {
            Ok(state.lease_left_ms() == Some(0) && !mqtt_groups::has_members(topology, &queue.definition))
        });
        if mqtt_groups::filter_of(&queue.definition).is_some() {
            // An absent member counts as use.
            update(services, queue, |state, effects| expiry::begin_lease(effects, queue, state));
        }
        if is_session(&queue.definition.name) && queue.lock().deleted {
            broker.note_expired_session();
        }
    }
}
