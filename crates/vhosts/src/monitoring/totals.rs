//! Totals of queues and virtual hosts. They keep the events of deleted ones: Prometheus takes a counter that falls for
//! a restart.

use posthouse_model::queue_kind::QueueKind;
use posthouse_model::sync::Mutex;

use super::counts::{Counts, Removed, Stored};
use crate::connection::protocol::Protocol;
use crate::queue::handle::{QueueHandle, QueueState};
use crate::vhost::activity::{ActivityCounts, Deliveries, Sizes};

/// Totals of the queues of one type.
#[derive(Clone, Copy, Debug, Default)]
pub struct KindStats {
    /// How many there are.
    pub queues: u64,
    /// Their messages.
    pub counts: Counts,
    /// The part of [`Counts::removed`] that was in queues with a dead-letter exchange.
    pub dead_lettered: Removed,
}

/// As in [`QueueKind::ALL`].
pub type ByKind = [KindStats; QueueKind::ALL.len()];

impl KindStats {
    /// Adds the events of a queue.
    pub fn add_queue(&mut self, counts: &Counts, dead_letters: bool) {
        self.counts.add_events(counts);
        if dead_letters {
            self.dead_lettered.add(&counts.removed);
        }
    }
}

/// Adds the events of other queues.
pub fn add_events(all: &mut ByKind, more: &ByKind) {
    for (all, more) in all.iter_mut().zip(more) {
        all.counts.add_events(&more.counts);
        all.dead_lettered.add(&more.dead_lettered);
    }
}

/// The events of a virtual host's queues that were deleted before any sample had them.
#[derive(Debug, Default)]
pub struct Unsampled(Mutex<ByKind>);

impl Unsampled {
    /// Counts a queue that is being deleted, unless a sample has it.
    pub fn count(&self, queue: &QueueHandle, state: &QueueState) {
        if !state.is_sampled {
            let dead_letters = state.machine.settings().dead_letter_exchange.is_some();
            let counts = Counts::of(queue, state, &mut Stored::default());
            self.0.lock()[state.setup.kind() as usize].add_queue(&counts, dead_letters);
        }
    }

    /// Returns the events since the last call.
    pub fn take(&self) -> ByKind {
        std::mem::take(&mut self.0.lock())
    }
}

/// The events of virtual hosts.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// By type of queue.
    pub kinds: ByKind,
    /// Publishes, and queues created and deleted; as in [`Protocol::ALL`], like the next fields.
    pub activity: [ActivityCounts; Protocol::ALL.len()],
    /// Sizes of published messages.
    pub sizes: [Sizes; Protocol::ALL.len()],
    /// Deliveries.
    pub deliveries: [Deliveries; Protocol::ALL.len()],
}
