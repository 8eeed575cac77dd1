//! Length limits: which messages exceed the capacity of a queue, and which ones are dropped for others.
//!
//! Ready and delayed messages count, by number and by body bytes. A queue over its limit drops from the head, except
//! while a consumer is about to take messages: RabbitMQ does not count messages for which a waiting consumer has credit
//! either. Then only delayed messages count, since no consumer can take them. A queue that refuses instead does so per
//! message and exactly at the limit.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Records;
use posthouse_model::queue_settings::Overflow;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::{Amount, Counts};
use crate::queue::Queue;
use crate::removal::removed::Reason;

/// How much may still enter a queue.
pub type Capacity = Amount;

impl Amount {
    /// No limit.
    pub const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    /// Returns whether one more message with so large a body fits.
    pub fn has_place_for(self, body_bytes: u64) -> bool {
        self.messages > 0 && self.bytes >= body_bytes
    }

    fn fits(self, messages: u64, bytes: u64) -> bool {
        self.messages >= messages && self.bytes >= bytes
    }

    /// Consumes capacity for one message, saturating at zero.
    pub fn take_up(&mut self, body_bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(body_bytes);
    }

    /// Takes the capacity for a message with a body of so many bytes, if there is enough.
    pub(crate) fn take(&mut self, body_bytes: u64) -> bool {
        let fits = self.has_place_for(body_bytes);
        if fits {
            self.take_up(body_bytes);
        }
        fits
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Appends to `refused` the positions of those of the `count` messages in `records` that exceed the capacity, each
    /// judged as if it arrived alone. Does nothing in queues that do not refuse.
    pub fn refuse(&self, records: &[u8], count: u32, refused: &mut Vec<u32>) {
        let Some(mut capacity) = self.capacity_of_refusing() else { return };
        // Bodies are a part of the records.
        if capacity.fits(u64::from(count), records.len() as u64) {
            return;
        }
        for (position, record) in (0..).zip(Records::new(records)) {
            if !capacity.take(record.body().len() as u64) {
                refused.push(position);
            }
        }
    }

    /// Refuses a message in advance if a body of this size exceeds the capacity, and counts it. Returns whether it did.
    /// A queue that dead-letters what it refuses needs the message itself, and refuses none here.
    pub fn refuse_in_advance(&mut self, body_bytes: u64) -> bool {
        let refuses = !self.capacity().has_place_for(body_bytes) && !self.settings().dead_letters_refused();
        if refuses {
            self.count_refused(1);
        }
        refuses
    }

    /// Returns the capacity of a queue that refuses.
    pub(crate) fn capacity_of_refusing(&self) -> Option<Capacity> {
        self.settings().refuses().then(|| self.capacity())
    }

    /// Returns the messages and body bytes that count against the limits of a refusing queue: ready and delayed
    /// messages, reservations, and retained dead letters, which would otherwise grow without bound.
    fn capacity_taken(&self) -> Amount {
        let letters = match self.settings().keeps_dead_letters() {
            true => Amount { messages: self.moving(), bytes: self.moving_bytes() },
            false => self.stalled_or_tried(),
        };
        let Counts { ready, delayed, .. } = self.counts();
        ready + delayed + letters + self.reserved
    }

    /// Returns how much may enter now without being refused. Unlimited for queues that do not refuse.
    pub fn capacity(&self) -> Capacity {
        let settings = self.settings();
        if !settings.refuses() {
            return Capacity::UNLIMITED;
        }
        let taken = self.capacity_taken();
        let left = |most: Option<u64>, taken| most.map_or(Some(u64::MAX), |most| most.checked_sub(taken));
        match (left(settings.max_length, taken.messages), left(settings.max_length_bytes, taken.bytes)) {
            (Some(messages), Some(bytes)) => Capacity { messages, bytes },
            // A queue above a limit that was set later refuses even an empty message.
            _ => Capacity::default(),
        }
    }

    /// Reserves capacity for incoming messages until [`Self::end_reservation`], for callers that need a guarantee in
    /// advance. The caller has checked that the capacity is available.
    pub fn reserve(&mut self, capacity: Capacity) {
        self.reserved += capacity;
    }

    /// Ends a reservation, because its messages have arrived or will not arrive.
    pub fn end_reservation(&mut self, capacity: Capacity) {
        // A queue that was deleted meanwhile is empty and has no reservations.
        self.reserved.messages = self.reserved.messages.saturating_sub(capacity.messages);
        self.reserved.bytes = self.reserved.bytes.saturating_sub(capacity.bytes);
    }

    /// Returns whether the queue would refuse a message with so large a body even if it were empty.
    pub fn is_too_small_for(&self, body_bytes: u64) -> bool {
        let settings = self.settings();
        settings.refuses() && settings.max_length_bytes.is_some_and(|most| body_bytes > most)
    }

    /// Removes `count` newly arrived messages, starting at `first`, that exceed the capacity.
    pub fn remove_excess(&mut self, first: Seq, count: u32) {
        if self.is_following() {
            return;
        }
        if self.remove_excess_entering(first) {
            return;
        }
        self.in_backlog(backlog_of(first), |backlog, common| backlog.remove_excess(first, count, common));
    }

    /// Drops messages from the head until the limits hold. While a consumer could take messages, ready ones are neither
    /// counted nor dropped.
    pub fn enforce_limits(&mut self) {
        let settings = self.settings();
        if (settings.max_length.is_none() && settings.max_length_bytes.is_none())
            || settings.overflow != Overflow::DropHead
            || self.is_opening
        {
            return;
        }
        let delayed_only = self.consumers.any_active();
        let most = settings.max_length.unwrap_or(u64::MAX);
        let most_bytes = settings.max_length_bytes.unwrap_or(u64::MAX);
        loop {
            let Counts { ready, delayed, .. } = self.counts();
            let Amount { messages, bytes } = if delayed_only { delayed } else { ready + delayed };
            let (by_count, excess) = (messages.saturating_sub(most), bytes.saturating_sub(most_bytes));
            if by_count == 0 && (excess == 0 || !self.is_surveyed()) {
                return;
            }
            let backlog = self.backlog_to_drop(delayed_only);
            let drop_some = |backlog: &mut Backlog<L>, common: &mut Common<L>| {
                backlog.drop_some(by_count, excess, delayed_only, common)
            };
            if !self.in_backlog(backlog, drop_some) {
                return;
            }
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// As [`Queue::remove_excess`].
    pub(crate) fn remove_excess(&mut self, first: Seq, count: u32, common: &mut Common<L>) {
        self.close_tail();
        let last = first + Seq::from(count) - 1;
        // Duplicates among them are already removed.
        let there: Vec<_> = self.chunks.live_within(first, last).collect();
        for (first, last) in there {
            self.uncount(first, last);
            self.discard(first, last, Reason::MaxLength, common);
        }
    }

    /// Drops messages from the run at the head: `by_count` of them or enough for `excess` body bytes, whichever is
    /// more. Returns false if there is none to drop.
    fn drop_some(&mut self, by_count: u64, excess: u64, delayed_only: bool, common: &mut Common<L>) -> bool {
        let head = if delayed_only { self.delayed_head() } else { self.head() };
        let Some((first, last)) = head else { return false };
        let by_bytes = if excess > 0 { self.messages_of_bytes(first, excess) } else { 0 };
        let count = by_count.max(by_bytes).clamp(1, last - first + 1);
        self.drop_head(first, count, common);
        true
    }

    /// Returns how many messages from `first` on add up to `bytes` of bodies.
    fn messages_of_bytes(&self, first: Seq, bytes: u64) -> u64 {
        let held = self.chunks.get(self.chunks.index_at_or_after(first));
        let Some((held, details)) = held.and_then(|held| Some((held, held.details.as_ref()?))) else {
            return 0;
        };
        u64::from(details.messages_of((first - held.first_seq) as u32, bytes))
    }

    /// Returns the first run of consecutive delayed messages within one chunk.
    fn delayed_head(&mut self) -> Option<(Seq, Seq)> {
        let returned = self.delays.as_ref().and_then(|delays| delays.first());
        let timed = self.timed.as_ref().and_then(|timed| timed.times.within(0, Seq::MAX).next());
        match (returned, timed) {
            (Some(range), None) => self.within_chunk(range.first, range.last),
            (Some(range), Some((seq, _))) if range.first < seq => self.within_chunk(range.first, range.last),
            (_, Some((first, _))) => {
                self.close_tail_from(first);
                let (_, last) = self.within_chunk(first, Seq::MAX)?;
                self.timed.as_ref()?.times.runs(first, last).next()
            }
            (None, None) => None,
        }
    }

    /// Returns the part of `first..=last` that lies in one chunk.
    fn within_chunk(&self, first: Seq, last: Seq) -> Option<(Seq, Seq)> {
        let held = self.chunks.get(self.chunks.index_at_or_after(first))?;
        Some((first, last.min(held.end_seq() - 1)))
    }

    /// Returns the run at the head, within one chunk: the next ready messages, or the delayed ones before them.
    fn head(&mut self) -> Option<(Seq, Seq)> {
        let (returned, delayed) = (self.returned.first(), self.delayed_head());
        let returned = returned.and_then(|(first, last)| self.within_chunk(first, last));
        let head = returned.into_iter().chain(delayed).min();
        if head.is_some_and(|(first, _)| first < self.cursor) {
            return head;
        }
        head.into_iter().chain(self.untouched_head()).min()
    }

    /// Returns the first run of ready messages from the cursor on, within one chunk.
    fn untouched_head(&mut self) -> Option<(Seq, Seq)> {
        let mut index = self.chunks.index_at_or_after(self.cursor);
        loop {
            if index == self.chunks.len() {
                self.close_tail();
            }
            let held = self.chunks.get(index)?;
            let from = self.cursor.saturating_sub(held.first_seq) as u32;
            if let Some((first, last)) = self.next_untouched(held, from) {
                return Some((held.first_seq + Seq::from(first), held.first_seq + Seq::from(last)));
            }
            index += 1;
        }
    }

    /// Drops `count` messages from `first` on, as returned by [`Self::head`].
    fn drop_head(&mut self, first: Seq, count: u64, common: &mut Common<L>) {
        let last = first + count - 1;
        // Without delivery times, no remaining message precedes this one.
        if first >= self.cursor && self.timed.is_none() {
            self.move_cursor(last + 1);
        }
        self.uncount(first, last);
        self.discard(first, last, Reason::MaxLength, common);
    }
}
