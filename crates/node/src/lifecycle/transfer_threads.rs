//! The threads that move dead letters and scheduled messages.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use posthouse_vhosts::queue::dead_letter_requests::Request;
use posthouse_vhosts::workers::Workers;

use crate::broker::Broker;
use crate::commit::courier::Courier;
use crate::publish::owners::KnownOwners;
use crate::transfer::{dead_letters, schedule};

/// Pause while the log has too much to write.
const CONGESTED_PAUSE: Duration = Duration::from_millis(5);

/// Starts the thread for dead letters; it ends when the broker is dropped or stopped.
pub(super) fn start_dead_letters(broker: &Arc<Broker>, inbox: Receiver<Request>) -> std::io::Result<()> {
    let (weak, mut worker) = (Arc::downgrade(broker), dead_letters::Worker::new(inbox));
    let thread = Workers::spawn_unmanaged("dead-letter", move || {
        if !Broker::await_cluster(&weak) {
            return;
        }
        while worker.take_requests() && Broker::await_cluster(&weak) {
            let Some(broker) = weak.upgrade() else { return };
            if !worker.work(broker.mover()) {
                // The log has failed, and the process is about to end.
                return;
            }
            broker.watch_memory();
        }
        worker.end();
    })?;
    broker.services().dead_letters().set_thread(thread);
    Ok(())
}

/// Starts the thread for scheduled messages; it ends when it is stopped, or with the broker.
pub(super) fn start_schedules(broker: &Arc<Broker>) -> std::io::Result<()> {
    let (weak, waker) = (Arc::downgrade(broker), broker.schedule_waker().clone());
    let mut worker = schedule::worker::Worker::new(broker.services(), Courier::new(broker));
    broker.workers().spawn("schedule", move |stopping| {
        if !Broker::await_cluster(&weak) {
            return;
        }
        weak.upgrade().inspect(|broker| hand_on_doubtful(broker));
        while let Some(schedules) = waker.schedules() {
            let Some(broker) = weak.upgrade() else { return };
            let may_step = || {
                broker.watch_memory();
                while broker.is_congested() {
                    if !stopping.pause(CONGESTED_PAUSE) {
                        return false;
                    }
                }
                Broker::await_cluster(&weak)
            };
            // Without a result the log has failed, and the process is about to end.
            let Some(next_ms) =
                worker.work(broker.mover(), &schedules, &mut KnownOwners::new(&broker), may_step)
            else {
                return;
            };
            drop(schedules);
            drop(broker);
            worker.sleep(&waker, next_ms);
        }
        worker.end();
    })
}

fn hand_on_doubtful(broker: &Broker) {
    for vhost in broker.vhosts().list().into_iter().filter(|_| broker.is_in_cluster()) {
        if let Some((own, shared)) = vhost.schedule().zip(vhost.shared_schedule()) {
            schedule::leaving::hand_on_doubtful(&own, broker.mover(), &shared);
        }
    }
}
