//! Numbers that identify things for the life of a data directory.

use std::fmt;

/// A queue's identity. Never reused within a data directory, so a log record can never be applied to a later
/// queue of the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QueueId(pub u64);

/// A message's place in its queue: 0, 1, 2 ... in order of arrival, never reused. A queue with priorities has up to 256
/// backlogs. Each counts for itself, and its number is the top byte: the messages of backlog 3 are 3 << 56,
/// (3 << 56) + 1 ...
pub type Seq = u64;

/// Appends a range of messages, or extends the last one if it continues it.
#[inline]
pub fn join(ranges: &mut Vec<(Seq, Seq)>, first: Seq, last: Seq) {
    match ranges.last_mut() {
        Some(before) if before.1.checked_add(1) == Some(first) => before.1 = last,
        _ => ranges.push((first, last)),
    }
}

/// Bits of a [`Seq`] below the number of its backlog.
const BACKLOG_SHIFT: u32 = 56;

/// Returns the backlog that a message is in. Queues without priorities have backlog 0 only.
#[inline]
pub fn backlog_of(seq: Seq) -> u8 {
    (seq >> BACKLOG_SHIFT) as u8
}

/// Returns the number of the first message of a backlog.
pub fn first_of_backlog(backlog: u8) -> Seq {
    Seq::from(backlog) << BACKLOG_SHIFT
}

impl QueueId {
    /// Returns the id that storage uses for the backlog of a message: there each backlog is a queue of its own, with
    /// its number in the top byte of the id.
    #[must_use]
    pub fn with_backlog_of(self, seq: Seq) -> Self {
        Self(self.without_backlog().0 | first_of_backlog(backlog_of(seq)))
    }

    /// Returns the queue that this backlog belongs to.
    #[must_use]
    pub fn without_backlog(self) -> Self {
        Self(self.0 & ((1 << BACKLOG_SHIFT) - 1))
    }
}

/// A position in the write-ahead log: the count of bytes staged before it since the data directory was made.
/// Records are `appended`, then `written` to the file, and are `durable` once it is synced.
pub type Lsn = u64;

impl fmt::Display for QueueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_the_top_byte_of_an_id() {
        let queue = QueueId(7);
        assert_eq!(queue.with_backlog_of(41), queue);
        let last = first_of_backlog(255) + 9;
        assert_eq!((backlog_of(last), backlog_of(last - 10)), (255, 254));
        let backlog = queue.with_backlog_of(last);
        assert_eq!((backlog, backlog.without_backlog()), (QueueId(0xff00_0000_0000_0007), queue));
        assert_eq!(backlog.with_backlog_of(first_of_backlog(1)), QueueId(0x0100_0000_0000_0007));
    }
}
