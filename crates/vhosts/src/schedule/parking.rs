//! Recurring messages whose due copy cannot be published until a user, a permission or a route changes.
//!
//! A parked message stays in its slot, so parking writes nothing. After a restart or a change of leader the message is
//! overdue, and is parked again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use posthouse_model::ids::Seq;
use posthouse_queue::schedule::Waiting;
use serde::{Deserialize, Serialize};

/// The memory of one parked message, with its part of a half-full tree.
pub(crate) const ENTRY_BYTES: usize = 2 * size_of::<(Seq, Entry)>();

/// The shortest pause between two reviews. The pause grows with the bytes that a review reads.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const REVIEWED_BYTES_PER_MS: u64 = 4_000;

/// Routes can change without a new epoch, so messages without one are also reviewed after this many pauses.
const PAUSES_WITHOUT_CHANGE: u32 = 30;

/// Why a message is parked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Its user is deleted.
    UserDeleted,
    /// Its user lacks the permission to publish it.
    Forbidden,
    /// Its exchange is missing, or has no queue for it.
    Unroutable,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 3] = [Self::UserDeleted, Self::Forbidden, Self::Unroutable];
}

/// The parked messages of a schedule.
#[derive(Debug, Default)]
pub struct Parking([Lot; Cause::ALL.len()]);

/// The messages with one cause.
#[derive(Debug, Default)]
struct Lot {
    entries: BTreeMap<Seq, Entry>,
    bytes: u64,
    /// The generation of users and the epoch of routes, as far as they matter, before any of the messages was tried.
    seen: (u64, u64),
    reviewed_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    waiting: Waiting,
    bytes: u32,
    /// Whether the agenda has the message for another try.
    is_in_review: bool,
}

impl Parking {
    /// Returns the number of messages that are parked for a cause.
    pub fn count(&self, cause: Cause) -> usize {
        self.0[cause as usize].entries.len()
    }

    /// Returns the number of all parked messages.
    pub fn total(&self) -> usize {
        self.0.iter().map(|lot| lot.entries.len()).sum()
    }

    /// Returns why a message is parked, if it is.
    pub fn cause_of(&self, seq: Seq) -> Option<Cause> {
        Cause::ALL.into_iter().find(|&cause| self.0[cause as usize].entries.contains_key(&seq))
    }

    /// Parks a message whose record has `bytes`.
    pub fn park(&mut self, waiting: Waiting, cause: Cause, bytes: u32) {
        self.forget(waiting.seq);
        let lot = &mut self.0[cause as usize];
        lot.bytes += u64::from(bytes);
        lot.entries.insert(waiting.seq, Entry { waiting, bytes, is_in_review: false });
    }

    /// Forgets a message, which need not be parked.
    pub fn forget(&mut self, seq: Seq) {
        for lot in &mut self.0 {
            lot.bytes -= lot.entries.remove(&seq).map_or(0, |entry| u64::from(entry.bytes));
        }
    }

    /// Returns the messages that deserve another try, given the present generation of users and epoch of routes. They
    /// count as parked until they are forgotten. Call this before every step that may park a message.
    pub fn review(&mut self, generation: u64, epoch: u64, now: Instant) -> Vec<Waiting> {
        let mut due = Vec::new();
        for (cause, lot) in Cause::ALL.into_iter().zip(&mut self.0) {
            let present = match cause {
                // This node may not have heard of the user yet.
                Cause::UserDeleted => (generation, 0),
                Cause::Forbidden | Cause::Unroutable => (generation, epoch),
            };
            let pause = PAUSE_MIN + Duration::from_millis(lot.bytes / REVIEWED_BYTES_PER_MS);
            let has_rested = |pause| lot.reviewed_at.is_none_or(|at| now >= at + pause);
            if lot.entries.is_empty()
                || lot.seen != present && has_rested(pause)
                || cause == Cause::Unroutable && has_rested(pause * PAUSES_WITHOUT_CHANGE)
            {
                (lot.seen, lot.reviewed_at) = (present, Some(now));
                for entry in lot.entries.values_mut().filter(|entry| !entry.is_in_review) {
                    entry.is_in_review = true;
                    due.push(entry.waiting);
                }
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_tried_again_only_after_a_change_and_a_pause_for_their_bytes() {
        let (mut parking, start) = (Parking::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let [deleted, forbidden] = [1, 2].map(|seq| Waiting { due_ms: 7, id: seq, seq });
        parking.review(1, 1, at(0));
        parking.park(deleted, Cause::UserDeleted, 100);
        parking.park(forbidden, Cause::Forbidden, 40_000_000);
        assert_eq!(parking.review(1, 2, at(10)), []);
        assert_eq!(parking.review(1, 2, at(11)), [forbidden]);
        assert_eq!(parking.review(2, 2, at(99)), [deleted], "the other one is still in its review");
        parking.park(forbidden, Cause::UserDeleted, 100);
        assert_eq!(parking.review(2, 3, at(1_000_000)), []);
        parking.forget(deleted.seq);
        assert_eq!(Cause::ALL.map(|cause| parking.count(cause)), [1, 0, 0]);
    }
}
