//! Accounts of users and virtual hosts with a quota, each shared by all of its connections.
//!
//! A meter holds the allowance of one second at most, and may be overdrawn.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use posthouse_model::limits::PublishLimits;
use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

use crate::quotas::shares::Shares;
use crate::quotas::stored::Stored;

/// Pause before rechecking a quota with a rate of zero.
const CLOSED_WAIT: Duration = Duration::from_secs(1);

/// The part of other nodes' publishing that is charged. Reports are late, so the nodes' balances differ a little: if
/// all were charged, a node that uses up the rate could keep another one overdrawn for ever.
const REPORTED_SHARE: f64 = 0.95;

/// An amount of published messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Published {
    /// Messages.
    pub messages: u64,
    /// Bytes.
    pub bytes: u64,
}

/// The unused part of a user's or virtual host's publishing quotas.
#[derive(Debug, Default)]
pub struct Meter(Mutex<Levels>);

#[derive(Debug, Default)]
struct Levels {
    messages: Level,
    bytes: Level,
    /// What the other nodes of a cluster were not told yet.
    unreported: Published,
}

impl Levels {
    fn charge(
        &mut self,
        now_us: u64,
        limits: PublishLimits,
        published: Published,
        share: f64,
    ) -> [Duration; 2] {
        let charge = |level: &mut Level, rate: Option<u32>, amount: u64| {
            rate.map(|rate| level.charge(now_us, rate, amount as f64 * share)).unwrap_or_default()
        };
        [
            charge(&mut self.messages, limits.messages_per_second(), published.messages),
            charge(&mut self.bytes, limits.bytes_per_second(), published.bytes),
        ]
    }
}

/// A token bucket.
#[derive(Debug, Default)]
struct Level {
    /// Negative when overdrawn.
    balance: f64,
    /// Time of the balance in microseconds; none before the first use.
    at_us: Option<u64>,
}

impl Level {
    /// Subtracts `amount`. Returns the time until the balance is not negative.
    fn charge(&mut self, now_us: u64, per_second: u32, amount: f64) -> Duration {
        let rate = f64::from(per_second);
        let elapsed_us = self.at_us.map_or(u64::MAX, |at_us| now_us.saturating_sub(at_us));
        let gained = rate * (elapsed_us as f64 / 1e6);
        self.at_us = Some(now_us);
        self.balance = (self.balance + gained).min(rate) - amount;
        if self.balance >= 0.0 && per_second > 0 {
            return Duration::ZERO;
        }
        let wait = Duration::try_from_secs_f64(-self.balance / rate).unwrap_or(CLOSED_WAIT);
        // Not zero, even where a rate of zero leaves no debt.
        wait.max(Duration::from_micros(1))
    }
}

impl Meter {
    /// Charges published messages. Returns how long publishing must pause for their number and for their bytes.
    #[inline]
    pub fn charge(&self, now_us: u64, limits: PublishLimits, published: Published) -> [Duration; 2] {
        let mut levels = self.0.lock();
        if !limits.is_off() {
            levels.unreported.messages += published.messages;
            levels.unreported.bytes += published.bytes;
        }
        levels.charge(now_us, limits, published, 1.0)
    }

    /// Charges messages that were published on another node.
    #[inline]
    pub fn charge_reported(&self, now_us: u64, limits: PublishLimits, published: Published) {
        self.0.lock().charge(now_us, limits, published, REPORTED_SHARE);
    }

    /// What was published on this node since the last call.
    #[inline]
    pub fn take_unreported(&self) -> Published {
        std::mem::take(&mut self.0.lock().unreported)
    }
}

/// The used part of a user's or virtual host's quotas.
#[derive(Debug, Default)]
pub struct Account {
    /// Measures the rates of publishing.
    pub meter: Meter,
    /// The bytes that count against the quota of stored bytes.
    pub stored: Stored,
    /// A connection id from the time since which new connections cannot publish even a will; otherwise 0.
    pub closed_at_id: AtomicU64,
    /// The shares of the nodes in the quota of stored bytes.
    pub stored_shares: Shares,
    /// All state of a virtual host that counts against that quota.
    pub state_shares: Shares,
    /// The state of a virtual host beyond the part of its quota that state may take from publishers.
    pub excess_shares: Shares,
    /// The sum of those shares.
    pub excess_bytes: AtomicU64,
    /// The stored bytes outside of schedules.
    pub queued_shares: Shares,
    /// Whether those alone exceed the quota.
    pub has_full_queues: AtomicBool,
    /// The scheduled messages of a virtual host.
    pub scheduled_shares: Shares,
    /// The scheduled messages of all nodes, apart from those in this node's own schedule.
    pub beside_own_schedule: AtomicU64,
    /// The same, apart from those that this node counts in the replicated schedule.
    pub beside_shared_schedule: AtomicU64,
}

impl Account {
    /// The messages in all schedules of a cluster but the replicated one, or but this node's own.
    #[inline]
    pub fn scheduled_beside(&self, is_shared: bool) -> u64 {
        let others = if is_shared { &self.beside_shared_schedule } else { &self.beside_own_schedule };
        others.load(Ordering::Relaxed)
    }

    /// The bytes of messages and state when they were last added up; 0 without a quota.
    #[inline]
    pub fn stored_bytes(&self) -> u64 {
        self.stored.bytes() + self.excess_bytes.load(Ordering::Relaxed)
    }
}

/// The kind of a quota's owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    /// A virtual host.
    Vhost,
    /// A user.
    User,
}

/// The quantity that a quota limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limited {
    /// Messages a second.
    Messages,
    /// Bytes a second.
    Bytes,
    /// Bytes in queues.
    StoredBytes,
    /// The memory of state that grows by publishing, such as deduplication windows.
    StateMemory,
}

/// Quotas that are used up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UsedUp(u8);

impl UsedUp {
    const ALL: [(Holder, Limited, &str); 7] = [
        (Holder::Vhost, Limited::Messages, "vhost max-publish-messages-per-second"),
        (Holder::Vhost, Limited::Bytes, "vhost max-publish-bytes-per-second"),
        (Holder::Vhost, Limited::StoredBytes, "vhost max-stored-bytes"),
        (Holder::User, Limited::Messages, "user max-publish-messages-per-second"),
        (Holder::User, Limited::Bytes, "user max-publish-bytes-per-second"),
        (Holder::User, Limited::StoredBytes, "user max-stored-bytes"),
        (Holder::Vhost, Limited::StateMemory, "vhost state_memory"),
    ];

    /// Whether no quota is used up.
    #[inline]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The form that [`Self::from_bits`] reads.
    #[inline]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Reads the form of [`Self::bits`].
    #[inline]
    pub fn from_bits(bits: u8) -> Self {
        Self(bits)
    }

    /// Returns the union of both sets.
    #[must_use]
    #[inline]
    pub fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Names the quotas, separated by commas: the owner's kind and the limit.
    #[inline]
    pub fn names(self) -> String {
        let used_up = Self::ALL.iter().enumerate().filter(|(index, _)| self.0 & (1 << index) != 0);
        used_up.map(|(_, (.., name))| *name).collect::<Vec<_>>().join(", ")
    }

    /// Notes that this quota is used up too.
    #[inline]
    pub fn add(&mut self, holder: Holder, limited: Limited) {
        let index = Self::ALL.iter().position(|(of, what, _)| (*of, *what) == (holder, limited));
        self.0 |= index.map_or(0, |index| 1 << index);
    }
}
