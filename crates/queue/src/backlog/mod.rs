//! A backlog: the messages of one priority, in order of arrival.
//!
//! They are in [chunks](crate::chunks) and in an open tail behind these. The backlog remembers the number of the next
//! message to deliver (`cursor`), the numbers of those that were returned and, per chunk, which messages were removed.
//! Nothing in it grows with its messages but a descriptor per chunk.
//!
//! It knows neither consumers nor the other priorities. State that it shares with them is passed as an argument
//! (`Common`).
//!
//! At all times `ready + delayed + unacked` is the number of messages that are neither removed nor on their way to
//! another queue.

pub(crate) mod ahead;
pub(crate) mod by_priority;
pub(crate) mod common;
pub mod counts;
pub(crate) mod tail;

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq, backlog_of};
use posthouse_model::message::chunk::{Chunk, Place};
use posthouse_model::message::record::FLAG_DELIVERY_TIME;
use posthouse_model::queue_record::attempts::{AttemptMap, AttemptRange};
use posthouse_model::queue_record::delays::{DelayMap, DelayRange};
use posthouse_model::queue_settings::QueueSettings;

use crate::backlog::common::Common;
use crate::backlog::counts::{Amount, Counts};
use crate::backlog::tail::Tail;
use crate::chunks::details::Details;
use crate::chunks::ranges::SeqRanges;
use crate::chunks::{Chunks, Held, Persistence};
use crate::delivery::delays::timed::Timed;

/// The messages of one priority, in order of arrival.
#[derive(Debug)]
pub struct Backlog<L> {
    pub(crate) chunks: Chunks<L>,
    pub(crate) tail: Tail,
    pub(crate) next_seq: Seq,
    /// The next message that was never delivered.
    pub(crate) cursor: Seq,
    /// The cursor's place in the chunk that begins at a number.
    pub(crate) cursor_place: Option<(Seq, Place)>,
    /// Messages before the cursor, or taken [ahead] of it, that are ready.
    pub(crate) returned: SeqRanges,
    /// How often messages were returned; without a delivery limit only after failures.
    pub(crate) attempts: AttemptMap,
    /// Returned messages that are not ready yet; absent while there are none.
    pub(crate) delays: Option<Box<DelayMap>>,
    /// The state of messages with a delivery time; absent while there are none.
    pub(crate) timed: Option<Box<Timed>>,
    /// Messages below may have been delivered before the last start.
    pub(crate) redelivered_below: Seq,
    pub(crate) counts: Counts,
}

/// The state in which a backlog starts after a restart.
#[derive(Clone, Debug)]
pub struct Recovered<L> {
    /// Chunks in order.
    pub chunks: Vec<Held<L>>,
    /// The number the next message gets.
    pub next_seq: Seq,
    /// Messages below may have been delivered before.
    pub redelivered_below: Seq,
}

impl<L> Backlog<L> {
    /// Creates an empty backlog whose first message gets this number.
    pub(crate) fn starting_at(first: Seq) -> Self {
        Self {
            chunks: Chunks::default(),
            tail: Tail::default(),
            next_seq: first,
            cursor: first,
            cursor_place: None,
            returned: SeqRanges::default(),
            attempts: AttemptMap::default(),
            delays: None,
            timed: None,
            redelivered_below: 0,
            counts: Counts::default(),
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Creates a backlog from recovered state.
    pub(crate) fn recover(found: Recovered<L>, settings: &QueueSettings) -> Self {
        let mut backlog = Self::starting_at(found.next_seq);
        backlog.redelivered_below = found.redelivered_below;
        for held in found.chunks.into_iter().filter(|held| held.live > 0) {
            backlog.counts.ready.messages += u64::from(held.live);
            backlog.chunks.push(held);
        }
        backlog.cursor = backlog.floor();
        backlog.review_details(settings);
        backlog.review_due(settings.message_ttl_ms);
        backlog
    }

    /// Updates the per-message state to match the queue's settings.
    pub(crate) fn review(&mut self, common: &mut Common<L>) {
        self.review_delays(common);
        self.review_details(&common.settings);
        self.review_due(common.settings.message_ttl_ms);
    }

    /// Returns the backlog's number, which is also part of its messages' sequence numbers.
    pub fn number(&self) -> u8 {
        backlog_of(self.next_seq)
    }

    /// Returns the number the next message gets.
    pub fn next_seq(&self) -> Seq {
        self.next_seq
    }

    /// Returns the number below which every message is settled.
    pub fn floor(&self) -> Seq {
        self.chunks.floor().or(self.tail_first()).unwrap_or(self.next_seq)
    }

    /// Returns the number below which messages may have been delivered.
    pub fn delivered_below(&self) -> Seq {
        self.taken_below().max(self.redelivered_below)
    }

    /// Returns whether there are no messages, delivered or on their way to another queue.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.tail.is_empty()
    }

    /// Returns the runs of `first..=last` that are neither removed nor on their way to another queue.
    pub(crate) fn present(&self, first: Seq, last: Seq) -> Vec<(Seq, Seq)> {
        let in_tail = self.tail_first().map(|tail| (first.max(tail), last.min(self.next_seq - 1)));
        self.chunks.live_within(first, last).chain(in_tail.filter(|(first, last)| first <= last)).collect()
    }

    /// Returns how often returned messages failed, in order.
    pub fn attempts(&self) -> impl Iterator<Item = AttemptRange> + '_ {
        self.attempts.iter()
    }

    /// Returns the returned messages that are delayed, in order.
    pub fn delays(&self) -> impl Iterator<Item = DelayRange> + '_ {
        self.delays.iter().flat_map(|delays| delays.within(0, Seq::MAX))
    }

    /// Returns the bytes of memory taken by messages.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.chunks.memory_bytes() + self.tail.len()
    }

    /// Returns the bytes of memory taken by metadata of messages on disk or in memory: [`Chunks::descriptor_bytes`],
    /// and the attempts and delays of requeued messages.
    pub(crate) fn descriptor_bytes(&self) -> usize {
        self.chunks.descriptor_bytes() + self.attempts.memory_bytes() + self.delays_bytes()
    }

    /// Returns the count and size of `first..=last`, all of which must be present.
    pub(crate) fn amount(&self, first: Seq, last: Seq) -> Amount {
        Amount { messages: last - first + 1, bytes: self.chunks.body_bytes(first, last) }
    }

    /// Adds a chunk whose deltas are `0..count`, by reference. Returns the first message's number.
    pub(crate) fn push_shared(
        &mut self,
        chunk: Arc<Chunk>,
        persistence: Persistence,
        lsn: Lsn,
        common: &mut Common<L>,
    ) -> Seq {
        self.close_tail();
        let (first, count) = (self.next_seq, chunk.count());
        common.note_values(first, chunk.bytes());
        let mut held = Held::new(first, chunk.clone(), persistence, lsn);
        let wanted = held.wanted(self.chunks.wants_bodies());
        held.details = (!wanted.is_nothing()).then(|| Arc::new(Details::of(&chunk, count, wanted)));
        held.due_ms = held.first_due_ms(0, count - 1, common.settings.message_ttl_ms);
        let body_bytes = held.details.as_ref().map_or(0, |details| details.body_bytes(0, count - 1));
        self.chunks.push(held);
        self.arrived((chunk.bytes(), count, chunk.flags()), body_bytes, common);
        first
    }

    /// Appends a few records by copying them. Returns the first message's number.
    pub(crate) fn push_copied(
        &mut self,
        (records, count): (&[u8], u32),
        persistence: Persistence,
        lsn: Lsn,
        common: &mut Common<L>,
    ) -> Seq {
        if !self.tail.takes(records.len(), persistence) {
            self.close_tail();
        }
        let first = self.next_seq;
        if self.tail.is_empty() {
            self.tail.open(lsn, persistence, records.len());
        }
        common.note_values(first, records);
        let (wants_bodies, ttl_ms) = (self.chunks.wants_bodies(), common.settings.message_ttl_ms);
        let body_bytes = self.tail.append(records, count, wants_bodies, ttl_ms);
        self.arrived((records, count, self.tail.flags()), body_bytes, common);
        first
    }

    /// Accounts for added records, given their count and the union of their flags.
    #[inline]
    fn arrived(&mut self, (records, count, flags): (&[u8], u32, u16), bytes: u64, common: &mut Common<L>) {
        self.next_seq += Seq::from(count);
        self.counts.ready += Amount { messages: u64::from(count), bytes };
        if flags & FLAG_DELIVERY_TIME != 0 {
            self.delay_until_delivery_time(records, count);
        }
        self.drop_duplicates(common);
    }

    /// Turns the open tail into a regular chunk.
    #[inline]
    pub fn close_tail(&mut self) {
        if let Some(first) = self.tail_first() {
            self.chunks.push(self.tail.close(first));
        }
    }

    /// Returns the number of the open tail's first message; none when it is empty.
    #[inline]
    pub(crate) fn tail_first(&self) -> Option<Seq> {
        (!self.tail.is_empty()).then(|| self.next_seq - Seq::from(self.tail.count()))
    }

    /// Advances the cursor.
    #[inline]
    pub(crate) fn move_cursor(&mut self, to: Seq) {
        self.cursor = to;
        self.cursor_place = None;
    }
}
