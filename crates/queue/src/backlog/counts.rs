//! How many messages there are, and the bytes of their bodies.

use std::ops::{Add, AddAssign, Sub, SubAssign};

/// Messages, and bytes of their bodies as far as these are known; 0 in queues without a limit in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Amount {
    /// Messages.
    pub messages: u64,
    /// Bytes of their bodies.
    pub bytes: u64,
}

/// The messages of a backlog, or of several, that are neither removed nor on their way to another queue.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) ready: Amount,
    pub(crate) delayed: Amount,
    pub(crate) unacked: u64,
}

/// Messages that are neither settled nor moving, and the bytes of their bodies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sizes {
    /// All of them.
    pub all: Amount,
    /// Those delivered and not settled.
    pub unacknowledged: Amount,
    /// Those that survive a restart.
    pub persistent: Amount,
    /// Those whose bodies are in memory.
    pub in_memory: Amount,
    /// How many of those are unacknowledged.
    pub unacknowledged_in_memory: u64,
}

impl Sizes {
    /// Returns the bytes of the bodies of ready and delayed messages.
    pub fn ready_bytes(&self) -> u64 {
        // Both are estimates in a long backlog.
        self.all.bytes.saturating_sub(self.unacknowledged.bytes)
    }
}

impl Add for Amount {
    type Output = Self;

    #[inline]
    fn add(self, more: Self) -> Self {
        Self { messages: self.messages + more.messages, bytes: self.bytes + more.bytes }
    }
}

impl Sub for Amount {
    type Output = Self;

    #[inline]
    fn sub(self, less: Self) -> Self {
        Self { messages: self.messages - less.messages, bytes: self.bytes - less.bytes }
    }
}

impl AddAssign for Amount {
    #[inline]
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

impl SubAssign for Amount {
    #[inline]
    fn sub_assign(&mut self, less: Self) {
        *self = *self - less;
    }
}

impl Add for Counts {
    type Output = Self;

    #[inline]
    fn add(self, more: Self) -> Self {
        Self {
            ready: self.ready + more.ready,
            delayed: self.delayed + more.delayed,
            unacked: self.unacked + more.unacked,
        }
    }
}

impl Sub for Counts {
    type Output = Self;

    #[inline]
    fn sub(self, less: Self) -> Self {
        Self {
            ready: self.ready - less.ready,
            delayed: self.delayed - less.delayed,
            unacked: self.unacked - less.unacked,
        }
    }
}
