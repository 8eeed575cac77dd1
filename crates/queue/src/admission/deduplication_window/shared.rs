//! Windows that the nodes of a cluster keep alike. Nodes tell each other only of values whose messages are safe.

use posthouse_model::exchange::arguments::WindowLimits;
use posthouse_model::ids::Lsn;

use super::{DeduplicationWindow, Entry, Stamp, State};
use crate::notes::{KeptValue, Note};

/// The value of a message that its queues have accepted and stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SafeValue {
    /// Its hash.
    pub value: u128,
    /// When it is forgotten, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// Whether it belongs in the log.
    pub is_persistent: bool,
}

/// The node that a message was published through.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Through {
    /// This one, since its start.
    ThisNode,
    /// Any node.
    AnyNode,
}

impl DeduplicationWindow {
    /// Returns whether a value is remembered until `until_ms` at least, and its message is no longer in flight.
    pub fn has_safe(&self, value: u128, until_ms: u64) -> bool {
        let entry = self.by_value.get(&value);
        entry.is_some_and(|entry| entry.state != State::OnItsWay && entry.until_ms >= until_ms)
    }

    /// Returns when the value with this stamp expires; `None` if it was evicted or replaced.
    pub fn until_ms(&self, value: u128, stamp: Stamp) -> Option<u64> {
        self.by_value.get(&value).filter(|entry| entry.stamp == stamp).map(|entry| entry.until_ms)
    }

    /// Adds the values that are not safe here yet, as the newest ones. Returns the note to log, if any, after which
    /// [`Self::logged`] must follow.
    pub fn add_safe(
        &mut self,
        values: impl IntoIterator<Item = SafeValue>,
        through: Through,
        window: WindowLimits,
        now_ms: u64,
    ) -> Option<Note> {
        let mut kept = Vec::new();
        for SafeValue { value, until_ms, is_persistent } in values {
            if self.has_safe(value, until_ms) {
                continue;
            }
            let stamp = self.stamp(value);
            let state = if is_persistent { State::Logged } else { State::Here };
            self.by_value.insert(value, Entry { until_ms, stamp, state, through });
            kept.extend(is_persistent.then_some(KeptValue { stamp, value, until_ms }));
        }
        self.forget_excess(window.size, now_ms);
        self.unproven.push_back((kept.first()?.stamp, Lsn::MAX));
        Some(Note::new_values(&kept))
    }

    /// Returns up to `max_values` safe values from a stamp on, oldest first, and the stamp at which to go on.
    pub fn safe_values(&self, from: Stamp, through: Through, max_values: usize) -> (Vec<SafeValue>, Stamp) {
        let mut values = Vec::new();
        for &(value, stamp) in self.order.range(self.order.partition_point(|&(_, stamp)| stamp < from)..) {
            if values.len() == max_values {
                return (values, stamp);
            }
            if let Some(entry) = self.by_value.get(&value)
                && entry.stamp == stamp
                && entry.state != State::OnItsWay
                && (through == Through::AnyNode || entry.through == through)
            {
                let is_persistent = entry.state == State::Logged;
                values.push(SafeValue { value, until_ms: entry.until_ms, is_persistent });
            }
        }
        (values, self.next_stamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::duplicate_marks::DuplicateMark;

    const LIMITS: WindowLimits = WindowLimits { size: 3, ttl_ms: None };

    fn safe(value: u128) -> SafeValue {
        SafeValue { value, until_ms: 9, is_persistent: value == 2 }
    }

    #[test]
    fn value_that_becomes_safe_late_is_listed_after_the_cursor() {
        let mut window = DeduplicationWindow::default();
        window.enter(DuplicateMark { value: 1, ttl_ms: None }, LIMITS, 0).unwrap();
        assert!(window.add_safe([safe(2)], Through::ThisNode, LIMITS, 0).is_some());
        assert!(window.add_safe([safe(2), safe(3)], Through::AnyNode, LIMITS, 0).is_none());
        assert_eq!(window.safe_values(0, Through::AnyNode, 9).0, [safe(2), safe(3)]);
        let (own, next) = window.safe_values(0, Through::ThisNode, 9);
        assert_eq!(own, [safe(2)]);
        window.add_safe([safe(1), safe(4)], Through::ThisNode, LIMITS, 0);
        let (page, next) = window.safe_values(next, Through::ThisNode, 1);
        assert_eq!((page, window.safe_values(next, Through::ThisNode, 1).0), (vec![safe(1)], vec![safe(4)]));
        assert!(!window.is_known(2, 0), "the oldest value is evicted");
    }
}
