//! One chunk of a queue: where its bytes are, and which of its messages are settled.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::shares::Shares;
use posthouse_model::message::chunk::{Chunk, Received};
use posthouse_model::message::record::FLAG_EXPIRES;

use crate::chunks::details::{Details, Wanted};
use crate::chunks::ranges::SeqRanges;
use crate::chunks::times::NEVER_MS;
use crate::delivery::groups::starting::has_jms_groups;

/// Which of a chunk's messages must survive a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Persistence {
    /// None of them.
    Transient,
    /// All of them.
    Persistent,
}

/// Where a chunk's bytes are.
#[derive(Clone, Debug)]
pub enum PageState<L> {
    /// In memory only.
    Memory(Arc<Chunk>),
    /// In memory and in a segment.
    Both(Arc<Chunk>, L),
    /// In a segment only.
    Stored(L),
    /// In a segment, and being read.
    Loading(L),
}

impl<L: Copy> PageState<L> {
    /// Returns the bytes, where they are in memory.
    pub fn chunk(&self) -> Option<&Arc<Chunk>> {
        match self {
            Self::Memory(chunk) | Self::Both(chunk, _) => Some(chunk),
            Self::Stored(_) | Self::Loading(_) => None,
        }
    }

    /// Returns the place in a segment, where there is one.
    pub fn location(&self) -> Option<L> {
        match self {
            Self::Memory(_) => None,
            Self::Both(_, location) | Self::Stored(location) | Self::Loading(location) => Some(*location),
        }
    }

    /// Returns the bytes of the chunk's records, where `bytes_of` returns a block's size.
    pub fn record_bytes(&self, bytes_of: impl Fn(L) -> usize) -> usize {
        match self {
            Self::Memory(chunk) | Self::Both(chunk, _) => chunk.bytes().len(),
            Self::Stored(location) | Self::Loading(location) => bytes_of(*location),
        }
    }

    /// Returns the bytes of memory the chunk takes.
    pub fn memory_bytes(&self) -> usize {
        self.chunk().map_or(0, |chunk| chunk.memory_bytes())
    }
}

/// One chunk of a queue.
#[derive(Clone, Debug)]
pub struct Held<L> {
    /// Sequence number of delta 0.
    pub first_seq: Seq,
    /// How many sequence numbers it covers, settled ones included.
    pub span: u32,
    /// Length of the leading run of settled messages.
    pub prefix: u32,
    /// Messages that are not settled.
    pub live: u32,
    /// Settled messages after the prefix; absent while there are none.
    pub settled: Option<Box<SeqBitmap>>,
    /// Where the bytes are.
    pub page_state: PageState<L>,
    /// Which messages survive a restart.
    pub persistence: Persistence,
    /// The log position at which its first message's record starts.
    pub lsn: Lsn,
    /// Details of each message; absent where the queue needs none, or they are not known yet.
    pub details: Option<Arc<Details>>,
    /// When its messages were received.
    pub received: Received,
    /// Whether a message in it may have a time to live of its own.
    pub expires: bool,
    /// Whether a message in it may have a group of JMS. Checkpoints do not record that, so a recovered block may.
    pub(crate) may_have_groups: bool,
    /// The bytes that each user published.
    pub shares: Shares,
    /// Whether each message's time of arrival is wanted.
    pub(crate) wants_received: bool,
    /// When the chunk must be checked for expired messages, in milliseconds since the Unix epoch.
    pub(crate) due_ms: u64,
}

impl<L: Copy> Held<L> {
    /// Returns the sequence number after its last.
    pub fn end_seq(&self) -> Seq {
        self.first_seq + Seq::from(self.span)
    }

    /// Returns whether the message of that delta is settled.
    pub fn is_settled(&self, delta: u32) -> bool {
        delta < self.prefix || self.settled.as_ref().is_some_and(|bits| bits.get(delta))
    }

    /// Returns the first run of messages at or after `from` that are not settled: deltas, inclusive.
    pub fn next_live(&self, from: u32) -> Option<(u32, u32)> {
        let first = from.max(self.prefix);
        let Some(bits) = &self.settled else { return (first < self.span).then(|| (first, self.span - 1)) };
        let first = bits.next_unset(first)?;
        Some((first, bits.next_set(first).unwrap_or(self.span) - 1))
    }

    /// Returns the runs of messages that are not settled, in order: deltas, inclusive.
    pub(crate) fn live_runs(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let mut next = 0;
        std::iter::from_fn(move || {
            let run = self.next_live(next)?;
            next = run.1 + 1;
            Some(run)
        })
    }

    /// Returns whether any message after the prefix is settled.
    pub fn has_holes(&self) -> bool {
        self.settled.is_some()
    }

    /// Returns all settled messages, including the prefix and moving messages; `None` if there are none.
    pub fn settled_bitmap(&self) -> Option<SeqBitmap> {
        let mut bits = match &self.settled {
            Some(bits) => (**bits).clone(),
            None if self.prefix == 0 => return None,
            None => SeqBitmap::new(self.span),
        };
        bits.set_range(0, self.prefix);
        Some(bits)
    }

    /// Returns the settled messages that are not `moving`; `None` if there are none.
    pub(crate) fn settled_except(&self, moving: &SeqRanges) -> Option<SeqBitmap> {
        let mut bits = self.settled_bitmap()?;
        for (first, last) in moving.within(self.first_seq, self.end_seq() - 1) {
            bits.clear_range((first - self.first_seq) as u32, (last - self.first_seq) as u32 + 1);
        }
        (bits.count() > 0).then_some(bits)
    }

    /// Creates a newly pushed chunk without settled messages.
    pub fn new(first_seq: Seq, chunk: Arc<Chunk>, persistence: Persistence, lsn: Lsn) -> Self {
        let (received, expires) = (chunk.received(), chunk.flags() & FLAG_EXPIRES != 0);
        let (shares, count) = (chunk.shares().clone(), chunk.count());
        Self {
            persistence,
            lsn,
            received,
            expires,
            shares,
            ..Self::recovered(first_seq, count, None, PageState::Memory(chunk))
        }
    }

    /// Sets the times of arrival; `expires` means that a message may have its own TTL.
    #[must_use]
    pub fn with_times(self, received: Received, expires: bool) -> Self {
        Self { received, expires, ..self }
    }

    /// Sets the publishers' shares.
    #[must_use]
    pub fn with_shares(self, shares: Shares) -> Self {
        Self { shares, ..self }
    }

    /// Creates a recovered chunk, whose times of arrival and publishers are unknown.
    pub fn recovered(
        first_seq: Seq,
        span: u32,
        settled: Option<SeqBitmap>,
        page_state: PageState<L>,
    ) -> Self {
        let mut held = Self {
            first_seq,
            span,
            prefix: 0,
            live: span - settled.as_ref().map_or(0, SeqBitmap::count),
            settled: settled.map(Box::new),
            may_have_groups: page_state.chunk().is_none_or(|chunk| has_jms_groups(chunk)),
            page_state,
            persistence: Persistence::Persistent,
            lsn: 0,
            details: None,
            received: Received::UNKNOWN,
            expires: false,
            shares: Shares::default(),
            wants_received: false,
            due_ms: NEVER_MS,
        };
        held.absorb_bits();
        held
    }

    /// Returns the time when the first of `from..=to` (deltas) may expire, in a queue with that time to live.
    pub(crate) fn first_due_ms(&self, from: u32, to: u32, ttl_ms: Option<u64>) -> u64 {
        let own_ms = self.details.as_ref().map_or(NEVER_MS, |own| own.earliest_deadline_ms(from, to));
        due_by_ttl_ms(self.received, ttl_ms).min(own_ms)
    }

    /// Returns the details that are wanted of its messages; `bodies` where the queue asks for sizes.
    pub(crate) fn wanted(&self, bodies: bool) -> Wanted {
        Wanted { bodies, deadlines: self.expires, received: self.wants_received }
    }

    pub(crate) fn lacks(&self, wanted: Wanted) -> bool {
        !wanted.is_nothing() && !self.details.as_ref().is_some_and(|details| details.has(wanted))
    }

    /// Settles `from..=to` (deltas). Returns how many messages were newly settled.
    pub(crate) fn settle(&mut self, from: u32, to: u32) -> u32 {
        let before = self.live;
        if from <= self.prefix {
            let end = to + 1;
            if end > self.prefix {
                let already = match &self.settled {
                    Some(bits) => (self.prefix..end).filter(|&d| bits.get(d)).count() as u32,
                    None => 0,
                };
                self.live -= end - self.prefix - already;
                self.prefix = end;
                self.absorb_bits();
            }
        } else {
            let span = self.span;
            let bits = self.settled.get_or_insert_with(|| Box::new(SeqBitmap::new(span)));
            for delta in from..=to {
                if bits.set(delta) {
                    self.live -= 1;
                }
            }
        }
        before - self.live
    }

    /// Extends the prefix over the settled bits that follow it.
    fn absorb_bits(&mut self) {
        if let Some(bits) = &self.settled {
            while self.prefix < self.span && bits.get(self.prefix) {
                self.prefix += 1;
            }
            if self.live == self.span - self.prefix {
                self.settled = None;
            }
        }
    }
}

/// Returns the time when the first of some messages expires by the queue's time to live.
#[inline]
pub(crate) fn due_by_ttl_ms(received: Received, ttl_ms: Option<u64>) -> u64 {
    ttl_ms.map_or(NEVER_MS, |ttl_ms| received.first_ms.saturating_add(ttl_ms))
}
