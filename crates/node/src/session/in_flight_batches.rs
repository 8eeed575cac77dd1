//! Tracks a session's batches in flight to the leaders of replication groups, and their results.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::sync::Mutex;
use tokio::sync::oneshot;

use crate::publish::Origin;

/// Batches are numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct InFlightBatches {
    /// All batches up to this one are answered.
    answered: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    open: BTreeSet<u64>,
    refused: Vec<Origin>,
    oldest_at_check: Option<u64>,
    is_stalled: bool,
    /// Dropped when no batch is open.
    waiter: Option<oneshot::Sender<()>>,
}

impl InFlightBatches {
    /// Begins another batch, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state.lock();
        state.last += 1;
        let number = state.last;
        state.open.insert(number);
        number
    }

    /// Records the response to a batch, with the publishes that were refused.
    pub(crate) fn end(&self, number: u64, refused: impl IntoIterator<Item = Origin>) {
        let mut state = self.state.lock();
        state.refused.extend(refused);
        state.open.remove(&number);
        let answered = state.open.first().map_or(state.last, |first| first - 1);
        self.answered.store(answered, Ordering::Release);
        let waiter = if state.open.is_empty() { state.waiter.take() } else { None };
        drop(state);
        drop(waiter);
    }

    /// Waits until no batch is open. Only one caller may wait at a time.
    pub(crate) async fn until_answered(&self) {
        let (waiter, answered) = oneshot::channel();
        self.state.lock().waiter = Some(waiter);
        if self.has_open() {
            let _ = answered.await;
        }
    }

    /// All batches up to this one are answered.
    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Acquire)
    }

    /// Whether any batch is not answered yet.
    pub(crate) fn has_open(&self) -> bool {
        !self.state.lock().open.is_empty()
    }

    /// Checks whether the oldest open batch was open at the previous check already. Returns whether that has changed.
    pub(crate) fn check_stall(&self) -> bool {
        let mut state = self.state.lock();
        let oldest = state.open.first().copied();
        let is_stalled = std::mem::replace(&mut state.oldest_at_check, oldest) == oldest && oldest.is_some();
        std::mem::replace(&mut state.is_stalled, is_stalled) != is_stalled
    }

    /// The result of the last [`Self::check_stall`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled
    }

    /// The publishes that were refused since the last call.
    pub(crate) fn take_refused(&self) -> Vec<Origin> {
        std::mem::take(&mut self.state.lock().refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_lasts_from_the_second_check_of_a_batch_until_its_answer() {
        let handed = InFlightBatches::default();
        let check = || (handed.check_stall(), handed.is_stalled());
        assert_eq!([check(), check()], [(false, false); 2]);
        let (first, _second) = (handed.begin(), handed.begin());
        assert_eq!([check(), check(), check()], [(false, false), (true, true), (false, true)]);
        handed.end(first, []);
        assert_eq!(check(), (true, false));
    }

    #[test]
    fn batches_count_as_answered_in_their_order() {
        let handed = InFlightBatches::default();
        assert_eq!([(); 3].map(|()| handed.begin()), [1, 2, 3]);
        handed.end(2, [(1, 7)]);
        assert_eq!((handed.answered(), handed.take_refused()), (0, vec![(1, 7)]));
        handed.end(1, []);
        assert_eq!((handed.answered(), handed.take_refused()), (2, vec![]));
        handed.end(3, []);
        assert_eq!((handed.answered(), handed.begin(), handed.answered()), (3, 4, 3));
    }
}
