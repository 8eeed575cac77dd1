//! Whether this node may confirm a message that it buffers. Without a majority it may not: the others may have deleted
//! the queue, or forgotten this node. Links notice a cut only after seconds, so the proof is a round of the
//! definitions.

use std::sync::Arc;
use std::time::Instant;

use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::waker::SessionWaker;

use crate::broker::Broker;
use crate::broker::condition::Minority;
use crate::cluster::shared::currency::LEASE;

#[derive(Default)]
pub(super) struct Majority(Arc<Mutex<Rounds>>);

#[derive(Default)]
struct Rounds {
    /// When the last one began that has succeeded.
    proved_at: Option<Instant>,
    is_under_way: bool,
}

impl Majority {
    /// Messages that were published until this time may be confirmed.
    pub(super) fn holds_until(&self) -> Option<Instant> {
        self.0.lock().proved_at.map(|at| at + LEASE)
    }

    /// Begins a round, unless the last one is recent. Its success wakes the thread.
    pub(super) fn renew(&self, broker: &Broker, thread: &Arc<SessionWaker>) {
        let mut rounds = self.0.lock();
        let is_recent = rounds.proved_at.is_some_and(|at| at.elapsed() < LEASE / 2);
        if is_recent || rounds.is_under_way || broker.minority() == Some(Minority::InCluster) {
            return;
        }
        rounds.is_under_way = true;
        drop(rounds);
        let (rounds, thread, begun) = (self.0.clone(), thread.clone(), Instant::now());
        broker.catch_up_then(Box::new(move || {
            *rounds.lock() = Rounds { proved_at: Some(begun), is_under_way: false };
            thread.resume();
        }));
    }
}
