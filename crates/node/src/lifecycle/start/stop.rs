//! Stops a broker in an order in which no change is lost.

use posthouse_storage::engine::OpenError;
use tracing::warn;

use crate::broker::Broker;

/// Stops a broker that cannot accept clients after all, as if it had not been started: a data directory that was made
/// for it is removed.
pub fn abandon(broker: &Broker) {
    if let Err(problem) = stop(broker) {
        warn!(%problem, "the last checkpoint was not written");
    }
    // Other nodes of a cluster may identify this node by its stored state.
    if let Some(storage) = broker.store().storage()
        && !broker.is_in_cluster()
    {
        storage.abandon();
    }
}

/// Stops a broker whose connections are closed: everything that must survive is on disk when this returns. Does not
/// wait for a full disk.
///
/// # Errors
/// When the last checkpoint cannot be written; confirmed messages are on disk all the same.
pub fn stop(broker: &Broker) -> Result<(), OpenError> {
    broker.close_databases();
    // Any of the threads below may be waiting for the log.
    if let Some(wal) = broker.wal() {
        wal.begin_close();
    }
    // Threads that change queues by themselves end first: no change may follow the last checkpoint, or be lost with it.
    broker.workers().stop(|| {
        broker.services().timers().close();
        broker.schedule_waker().close();
        broker.logs.waker.resume();
        broker.services().pager().inspect(|pager| pager.close());
        broker.remainders.get().inspect(|remainders| remainders.waker.resume());
        broker.shards.get().inspect(|shards| shards.wake());
    });
    broker.events().stop();
    broker.services().dead_letters().stop();
    if let Some((wal, groups)) = broker.wal().zip(broker.services().groups()) {
        groups.wait_until_applied(wal.appended(), || wal.shortage().is_some());
    }
    match broker.store().storage() {
        None => Ok(()),
        // The entries of replication groups in the log would be lost.
        Some(_) if broker.has_waiting_groups() => Ok(()),
        Some(storage) => storage.close(broker).map(drop),
    }
}

impl Broker {
    /// Whether there are replication groups that have not started. Then no checkpoint may be written.
    pub fn has_waiting_groups(&self) -> bool {
        self.services().groups().is_some_and(|groups| !groups.have_started())
    }
}
