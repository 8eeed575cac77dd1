//! The messages that a consumer has been sent and has not settled, in that order.
//!
//! A client names messages by their ids, and repeats the delivery's tag in them. The tag finds a message quickly, and
//! tells equal ids apart. After a failover it may be that of another socket, so the id has the last word.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// A message as an acknowledgement names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Named {
    pub(crate) tag: u64,
    /// A hash of its producer and its sequence number.
    pub(crate) id: u64,
}

/// Why an acknowledgement does not fit the dispatched messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mismatch {
    /// The consumer does not have one of the two messages that it names.
    Unknown,
    /// The client has another number of messages between them.
    Count,
}

#[derive(Debug)]
struct Entry {
    message: Named,
    /// The open transaction in which it is acknowledged.
    transaction: Option<i64>,
}

/// The unsettled messages of a consumer.
#[derive(Debug, Default)]
pub(crate) struct Dispatched {
    entries: VecDeque<Entry>,
    /// The client has said that its program has had the messages up to this tag.
    seen_through: u64,
}

impl Dispatched {
    /// Adds a message whose tag follows all others.
    #[inline]
    pub(crate) fn push(&mut self, message: Named) {
        self.entries.push_back(Entry { message, transaction: None });
    }

    /// How many of them count against the prefetch.
    #[inline]
    pub(crate) fn unseen(&self) -> usize {
        self.entries.len() - self.entries.partition_point(|entry| entry.message.tag <= self.seen_through)
    }

    pub(crate) fn seen_through(&self) -> u64 {
        self.seen_through
    }

    /// Notes that the program has had the messages up to this position.
    pub(crate) fn note_seen(&mut self, position: usize) {
        self.seen_through = self.seen_through.max(self.entries[position].message.tag);
    }

    #[inline]
    pub(crate) fn position(&self, message: Named) -> Option<usize> {
        let by_tag = self.entries.binary_search_by_key(&message.tag, |entry| entry.message.tag).ok();
        by_tag
            .filter(|position| self.entries[*position].message == message)
            .or_else(|| self.entries.iter().position(|entry| entry.message.id == message.id))
    }

    /// Returns the positions of `count` messages from `first`, or from the oldest, to `last`. It never has more, which
    /// the program may not have seen. With `is_exact` it never has fewer either.
    #[inline]
    pub(crate) fn range(
        &self,
        (first, last): (Option<Named>, Named),
        count: usize,
        is_exact: bool,
    ) -> Result<RangeInclusive<usize>, Mismatch> {
        let last = self.position(last).ok_or(Mismatch::Unknown)?;
        let first = first.map_or(Some(0), |first| self.position(first)).ok_or(Mismatch::Unknown)?;
        match (last + 1).saturating_sub(first) {
            0 => Err(Mismatch::Count),
            size if size == count => Ok(first..=last),
            // After a failover, the client begins with the messages that it redelivers by itself.
            _ if last + 1 == count => Ok(0..=last),
            size if size < count && !is_exact => Ok(first..=last),
            _ => Err(Mismatch::Count),
        }
    }

    /// Removes messages, and returns the range of their tags.
    #[inline]
    pub(crate) fn settle(&mut self, positions: RangeInclusive<usize>) -> RangeInclusive<u64> {
        let tags = self.tags(&positions);
        self.entries.drain(positions);
        tags
    }

    /// Notes that a transaction holds messages, and returns the range of their tags.
    pub(crate) fn hold(&mut self, positions: RangeInclusive<usize>, transaction: i64) -> RangeInclusive<u64> {
        let tags = self.tags(&positions);
        self.note_seen(*positions.end());
        self.entries.range_mut(positions).for_each(|entry| entry.transaction = Some(transaction));
        tags
    }

    /// Removes the messages of a transaction, except those that are outstanding again.
    pub(crate) fn end_transaction(&mut self, transaction: i64, is_outstanding: impl Fn(u64) -> bool) {
        // All of them were seen, and most are the oldest.
        let seen = self.entries.len() - self.unseen();
        let mut kept = Vec::new();
        for mut entry in self.entries.drain(..seen) {
            if entry.transaction.take_if(|it| *it == transaction).is_none()
                || is_outstanding(entry.message.tag)
            {
                kept.push(entry);
            }
        }
        kept.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
    }

    #[inline]
    fn tags(&self, positions: &RangeInclusive<usize>) -> RangeInclusive<u64> {
        self.entries[*positions.start()].message.tag..=self.entries[*positions.end()].message.tag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(tag: u64) -> Named {
        Named { tag, id: 100 + tag }
    }

    fn five() -> Dispatched {
        let mut dispatched = Dispatched::default();
        (1..=5).for_each(|tag| dispatched.push(named(tag)));
        dispatched
    }

    #[test]
    fn tag_of_another_socket_does_not_name_a_message() {
        assert_eq!(five().position(Named { tag: 2, id: 104 }), Some(3));
        assert_eq!(five().position(Named { tag: 2, id: 999 }), None);
    }

    #[test]
    fn tag_tells_equal_ids_apart() {
        let mut dispatched = five();
        dispatched.push(Named { tag: 6, id: 101 });
        assert_eq!(dispatched.position(Named { tag: 6, id: 101 }), Some(5));
    }

    #[test]
    fn range_never_has_more_messages_than_the_client_counts() {
        let range = |first: Option<u64>, last, count, is_exact| {
            five().range((first.map(named), named(last)), count, is_exact)
        };
        assert_eq!(range(Some(2), 4, 3, true), Ok(1..=3));
        assert_eq!(range(None, 2, 2, true), Ok(0..=1));
        assert_eq!(range(Some(2), 4, 2, false), Err(Mismatch::Count));
        assert_eq!(range(Some(4), 2, 2, false), Err(Mismatch::Count));
        assert_eq!(range(Some(2), 4, 4, true), Ok(0..=3));
        assert_eq!(range(Some(3), 4, 3, true), Err(Mismatch::Count));
        assert_eq!(range(Some(3), 4, 3, false), Ok(2..=3));
        assert_eq!(range(Some(9), 4, 3, false), Err(Mismatch::Unknown));
    }

    #[test]
    fn transaction_frees_the_prefetch_and_keeps_what_it_rolls_back() {
        let mut dispatched = five();
        assert_eq!(dispatched.hold(1..=2, 7), 2..=3);
        assert_eq!(dispatched.unseen(), 2);
        dispatched.end_transaction(7, |tag| tag == 3);
        let positions = [1, 2, 3, 4].map(|tag| dispatched.position(named(tag)));
        assert_eq!(positions, [Some(0), None, Some(1), Some(2)]);
        assert_eq!(dispatched.unseen(), 2);
    }
}
