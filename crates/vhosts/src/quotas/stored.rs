//! The bytes that count against a quota of stored bytes: the last sum of all queues, and what this node has accepted
//! that the sum may lack.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;

/// The stored bytes of one account.
#[derive(Debug, Default)]
pub struct Stored(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last sum.
    bytes: u64,
    is_exceeded: bool,
    /// All bytes that this node has accepted under a quota. The counter may wrap.
    accepted: u64,
    /// The value of `accepted` that the last sum is known to cover; none while no sum can be relied on.
    covered: Option<u64>,
    /// The values of `accepted` when recent sums began.
    marks: VecDeque<(Instant, u64)>,
}

impl Stored {
    /// Adds bytes that were just enqueued. Returns whether publishers must wait for the quota `max`.
    #[inline]
    pub fn charge(&self, bytes: u64, max: u64) -> bool {
        let mut state = self.0.lock();
        state.accepted = state.accepted.wrapping_add(bytes);
        state.covered.is_none_or(|covered| state.bytes + state.accepted.wrapping_sub(covered) > max)
    }

    /// Whether the last sum alone exceeded the quota.
    pub fn is_exceeded(&self) -> bool {
        self.0.lock().is_exceeded
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    /// Notes that a sum begins. Publishers wait after one that cannot be relied on.
    pub fn begin_sum(&self, now: Instant, is_reliable: bool) {
        let state = &mut *self.0.lock();
        if is_reliable {
            state.marks.push_back((now, state.accepted));
        } else {
            (state.covered, state.marks) = Default::default();
        }
    }

    /// Sets the sum, which lacks at most the messages of the last `lag` before it began.
    pub fn end_sum(&self, bytes: u64, max: Option<u64>, lag: Duration) {
        let mut state = self.0.lock();
        (state.bytes, state.is_exceeded) = (bytes, max.is_some_and(|max| max < bytes));
        if max.is_none() {
            (state.covered, state.marks) = Default::default();
        }
        let Some(&(begun, _)) = state.marks.back() else { return };
        while let Some((_, accepted)) = state.marks.pop_front_if(|(at, _)| *at + lag <= begun) {
            state.covered = Some(accepted);
        }
    }
}
