//! The channels and links of a connection, each of which gets its confirms whatever the others wait for.

use std::ops::RangeInclusive;

/// Set in the channel of an [`Origin`] that is a commit, if that channel also publishes outside of transactions.
pub const COMMITS: u16 = 1 << 15;

/// The bits of an origin's number that count publishes. Those above are the link.
const NUMBER_BITS: u32 = 48;

/// A sequence of publishes that are confirmed in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sender {
    /// Its channel, from 1.
    pub channel: u16,
    /// Its link; 0 where a protocol has none.
    pub link: u16,
}

impl Sender {
    /// The connection as a whole. All of its senders wait for what this one has published.
    pub const CONNECTION: Self = Self::of_channel(0);

    /// The only one of a channel without links.
    pub const fn of_channel(channel: u16) -> Self {
        Self { channel, link: 0 }
    }

    /// All links of a channel.
    pub(crate) fn all_of(channel: u16) -> RangeInclusive<Self> {
        Self::of_channel(channel)..=Self { channel, link: u16::MAX }
    }

    /// That of a publish.
    #[inline]
    pub fn of((channel, number): Origin) -> Self {
        Self { channel, link: (number >> NUMBER_BITS) as u16 }
    }

    /// The origin of its publish with this number.
    #[inline]
    pub fn origin(self, number: u64) -> Origin {
        (self.channel, u64::from(self.link) << NUMBER_BITS | number)
    }

    /// The number of a publish among those of its sender.
    #[inline]
    pub fn number_of((_, number): Origin) -> u64 {
        number & ((1 << NUMBER_BITS) - 1)
    }
}

/// Identifies a publish to its session, which chooses the numbers: the channel, 0 where a protocol has none, and a
/// number there, such as a delivery tag or a packet identifier.
pub type Origin = (u16, u64);
