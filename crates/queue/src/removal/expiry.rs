//! Removes expired messages, wherever they are in the queue.
//!
//! A message expires when it has waited for as long as the queue's `x-message-ttl` says, or its own `expiration`,
//! whichever is shorter, counted from when the broker received it. It cannot expire while it is delivered; returned, it
//! may be due at once. A queue that spares delivered messages, for MQTT's QoS 2, applies only its own TTL to those.
//!
//! There is no timer per message. Each chunk is scheduled for a check when its first message may expire. For the
//! queue's TTL, the arrival times of the chunk's first and last message are enough; only a partly expired chunk needs
//! the time of each message. Per-message TTLs are in the chunk's [details](crate::chunks::details).
//!
//! A waiting consumer gets an arriving message however short its TTL is; RabbitMQ delivers it without checking. Here
//! the consumer's session takes it a moment later, so a message that was never delivered is spared for [`GRACE_MS`]
//! while a consumer is about to take it. As many as idle consumers have credit for are spared until those have had
//! their turn, however late that is.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Received;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::chunks::Held;
use crate::chunks::times::{GRACE_MS, NEVER_MS};
use crate::queue::Queue;
use crate::removal::removed::Reason;

/// A chunk on disk whose messages were received within so little time expires as a whole, with its last message.
const WHOLE_MS: u64 = 20;

/// Chunks that one call examines at most.
const CHUNKS_AT_ONCE: usize = 64;

/// After removing so many runs of messages, a call examines no further chunk.
const RUNS_AT_ONCE: usize = 4096;

/// Decides when messages expire. Those that a waiting consumer may be about to take have a grace period, others have
/// none, so each kind has a rule of its own.
#[derive(Clone, Copy)]
struct Rule {
    now_ms: u64,
    /// The queue's time to live.
    ttl_ms: Option<u64>,
    /// How long messages are spared at least.
    grace_ms: u64,
    /// No message with a TTL below [`GRACE_MS`] expires before this time.
    spared_until_ms: u64,
    /// How many messages from the cursor on are owed to idle consumers.
    owed: u64,
    /// Whether the messages' own `expiration` counts.
    by_own: bool,
    /// Whether it counts for messages that may have been delivered.
    delivered_by_own: bool,
}

impl Rule {
    /// Returns the rule for messages that may have been delivered.
    fn of_delivered(self) -> Self {
        Self { by_own: self.delivered_by_own, ..self }
    }

    /// Returns the time when a message received then expires by the queue's time to live.
    fn by_queue_ms(self, received_ms: u64) -> u64 {
        self.ttl_ms.map_or(NEVER_MS, |ttl_ms| {
            let due_ms = received_ms.saturating_add(ttl_ms.max(self.grace_ms));
            if ttl_ms < GRACE_MS { due_ms.max(self.spared_until_ms) } else { due_ms }
        })
    }

    /// Returns the time when the message with this delta expires. If it is not known when it was received, the time of
    /// the chunk's last message counts: it may expire too late, never too early.
    fn due_ms<L>(self, held: &Held<L>, delta: u32) -> u64 {
        let details = held.details.as_deref();
        let received_ms = details.and_then(|details| details.received_ms(delta));
        let by_queue_ms = self.by_queue_ms(received_ms.unwrap_or(held.received.last_ms));
        let own = details.filter(|_| self.by_own).and_then(|details| details.deadline(delta));
        let by_itself_ms = own.map_or(NEVER_MS, |own| {
            if own.short { (own.at_ms + self.grace_ms).max(self.spared_until_ms) } else { own.at_ms }
        });
        by_queue_ms.min(by_itself_ms)
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the time when the next message may expire or is no longer delayed, in milliseconds since the Unix epoch;
    /// [`NEVER_MS`] if none, as while another replica leads or this one is opening.
    #[inline]
    pub fn next_due_ms(&self) -> u64 {
        if self.is_following() || self.is_opening {
            return NEVER_MS;
        }
        let others_ms = self.others.as_ref().map_or(NEVER_MS, |others| others.due_ms());
        others_ms.min(self.first.next_due_ms())
    }

    /// Returns whether [`Self::expire`] must be called at some time, because messages may expire or are delayed.
    #[inline]
    pub fn may_expire(&self) -> bool {
        self.common.spares || self.next_due_ms() != NEVER_MS
    }

    /// Removes expired messages, and makes delayed ones ready whose time has come. Returns whether there may be more,
    /// because the work of one call is bounded.
    #[inline]
    pub fn expire(&mut self, now_ms: u64) -> bool {
        if self.common.spares && !self.is_awaited() {
            self.common.spares = false;
            self.in_each_backlog(|backlog, common| {
                backlog.end_grace_period(now_ms, common.settings.message_ttl_ms);
            });
        }
        self.next_due_ms() <= now_ms && self.expire_due(now_ms)
    }

    #[cold]
    fn expire_due(&mut self, now_ms: u64) -> bool {
        let grace_ms = if self.is_awaited() { GRACE_MS } else { 0 };
        let settings = &self.common.settings;
        let rule = Rule {
            now_ms,
            ttl_ms: settings.message_ttl_ms,
            grace_ms,
            spared_until_ms: 0,
            owed: if grace_ms > 0 { self.consumers.idle_credit(self.ready()) } else { 0 },
            by_own: true,
            delivered_by_own: !settings.spares_delivered,
        };
        let mut more = false;
        self.in_each_backlog(|backlog, common| more |= backlog.expire(rule, common));
        self.review_others_due();
        more
    }
}

impl<L: Copy> Backlog<L> {
    /// As [`Queue::next_due_ms`].
    #[inline]
    pub(crate) fn next_due_ms(&self) -> u64 {
        self.chunks.next_due_ms().min(self.tail.due_ms()).min(self.delays_due_ms())
    }

    /// As [`Queue::expire`].
    fn expire(&mut self, rule: Rule, common: &mut Common<L>) -> bool {
        let now_ms = rule.now_ms;
        let freed = self.end_delays(now_ms, common) | self.end_times(now_ms, common);
        common.freed |= freed;
        if self.tail.due_ms() <= now_ms {
            self.close_tail();
        }
        for _ in 0..CHUNKS_AT_ONCE {
            let Some(index) = self.chunks.pop_due(now_ms) else { break };
            self.expire_in_chunk(index, rule, common);
            if common.removed.ranges.len() >= RUNS_AT_ONCE {
                break;
            }
        }
        self.next_due_ms() <= now_ms
    }

    fn expire_in_chunk(&mut self, index: usize, rule: Rule, common: &mut Common<L>) {
        let Rule { now_ms, ttl_ms, grace_ms, .. } = rule;
        self.learn_received(index, rule);
        let checks = self.chunks.take_checks(index);
        let Some(held) = self.chunks.get(index) else { return };
        let has_deadlines = held.details.as_ref().is_some_and(|details| details.has_deadlines());
        common.spares |= grace_ms > 0 && (has_deadlines || ttl_ms.is_some_and(|ttl_ms| ttl_ms < GRACE_MS));
        let (first, last) = (held.first_seq, held.span - 1);
        let mut expired = Vec::new();
        let next_ms = match checks.map(|checks| checks.of(held.span)) {
            None => self.look_within(held, 0, last, rule, &mut expired),
            Some(mut checks) => {
                let look = |from, to| self.look_within(held, from, to, rule, &mut expired);
                let next_ms = checks.run_due(held.span, now_ms, look);
                self.chunks.set_checks(index, checks);
                next_ms
            }
        };
        self.chunks.set_due(index, next_ms);
        for (from, to) in expired {
            let (from, to) = (first + Seq::from(from), first + Seq::from(to));
            self.uncount(from, to);
            self.discard(from, to, Reason::Expired, common);
        }
        self.pass_over_removed();
    }

    /// Appends the expired messages among `from..=to` of a chunk to `expired`. Returns when the next of them may
    /// expire.
    fn look_within(
        &self,
        held: &Held<L>,
        from: u32,
        to: u32,
        rule: Rule,
        expired: &mut Vec<(u32, u32)>,
    ) -> u64 {
        let first = held.first_seq;
        let (from_seq, to_seq) = (first + Seq::from(from), first + Seq::from(to));
        let mut next_ms = NEVER_MS;
        // Only new messages are spared: neither returned nor delayed ones.
        let strict = Rule { grace_ms: 0, ..rule.of_delivered() };
        let delayed = self.delayed_within(from_seq, to_seq);
        for (from, to) in self.returned.within(from_seq, to_seq).chain(delayed) {
            let due_ms = look_at(held, (from - first) as u32, (to - first) as u32, strict, expired);
            next_ms = next_ms.min(due_ms);
        }
        let mut next = (self.cursor.clamp(from_seq, to_seq + 1) - first) as u32;
        while let Some((live, end)) = self.next_untouched(held, next).filter(|&(live, _)| live <= to) {
            let (mut end, mut rule) = (end.min(to), rule);
            if first + Seq::from(live) < self.redelivered_below {
                end = Seq::from(end).min(self.redelivered_below - 1 - first) as u32;
                rule = rule.of_delivered();
            }
            let owed_below = self.cursor + rule.owed;
            if first + Seq::from(live) < owed_below {
                end = Seq::from(end).min(owed_below - 1 - first) as u32;
                rule.spared_until_ms = rule.now_ms + GRACE_MS;
            }
            next_ms = next_ms.min(look_at(held, live, end, rule, expired));
            next = end + 1;
        }
        next_ms
    }

    /// Takes `first..=last` out of the ready and delayed messages; each of them must be one or the other. The caller
    /// removes them from their chunks too, or marks them as moving: from the cursor on, what is left in a chunk is
    /// delivered.
    pub(crate) fn uncount(&mut self, first: Seq, last: Seq) {
        self.returned.take_within(first, last);
        let delayed = self.take_delayed(first, last);
        self.counts.ready -= self.amount(first, last) - delayed;
    }

    /// Moves the cursor to the end of its chunk if no message follows it there, so that the chunk need not be read.
    fn pass_over_removed(&mut self) {
        let at = self.chunks.index_at_or_after(self.cursor);
        let Some(held) = self.chunks.get(at).filter(|held| held.first_seq <= self.cursor) else { return };
        if held.next_live((self.cursor - held.first_seq) as u32).is_none() {
            self.move_cursor(held.end_seq());
        }
    }

    /// If the queue's time to live is over for a chunk's first messages and not for its last, determines when each was
    /// received: at once if the chunk is in memory, otherwise a survey reads it from disk.
    fn learn_received(&mut self, index: usize, rule: Rule) {
        let Some(held) = self.chunks.get(index) else { return };
        let Some(ttl_ms) = rule.ttl_ms else { return };
        let Received { first_ms, last_ms } = held.received;
        let is_across = first_ms.saturating_add(ttl_ms) <= rule.now_ms
            && rule.by_queue_ms(last_ms) > rule.now_ms
            && first_ms != last_ms;
        let in_memory = held.page_state.chunk().cloned();
        if !is_across || (in_memory.is_none() && last_ms - first_ms <= WHOLE_MS) {
            return;
        }
        self.chunks.want_received(index, true);
        if let Some(chunk) = in_memory {
            self.note_details(index, &chunk, rule.ttl_ms);
        }
    }

    /// Reschedules a chunk's expiry check.
    pub(crate) fn note_chunk_due(&mut self, index: usize, ttl_ms: Option<u64>) {
        if let Some(held) = self.chunks.get(index) {
            let due_ms = held.first_due_ms(0, held.span - 1, ttl_ms);
            self.chunks.take_checks(index);
            self.chunks.note_due(index, due_ms);
        }
    }

    /// Notes when the returned messages `first..=last` of a chunk may expire, which may be at once.
    pub(crate) fn note_returned(&mut self, index: usize, first: Seq, last: Seq, ttl_ms: Option<u64>) {
        let Some(held) = self.chunks.get(index) else { return };
        let (from, to) = ((first - held.first_seq) as u32, (last - held.first_seq) as u32);
        let due_ms = held.first_due_ms(from, to, ttl_ms);
        if let Some(mut checks) = self.chunks.take_checks(index) {
            checks.note(from, to, due_ms);
            self.chunks.set_checks(index, checks);
        }
        self.chunks.note_due(index, due_ms);
    }

    /// Reschedules the expiry checks of all chunks after the settings have changed.
    pub(crate) fn review_due(&mut self, ttl_ms: Option<u64>) {
        for index in 0..self.chunks.len() {
            let Some(held) = self.chunks.get(index) else { break };
            let due_ms = held.first_due_ms(0, held.span - 1, ttl_ms);
            self.chunks.take_checks(index);
            self.chunks.set_due(index, due_ms);
        }
    }

    /// Notes that spared messages are due, because no consumer is about to take them any more. Only the newest chunks
    /// can have some: messages are spared for [`GRACE_MS`] after they were received. Older ones that were owed to
    /// a consumer are due again within that time.
    #[cold]
    fn end_grace_period(&mut self, now_ms: u64, ttl_ms: Option<u64>) {
        for index in (0..self.chunks.len()).rev() {
            let young = |held: &Held<L>| held.received.last_ms.saturating_add(2 * GRACE_MS) > now_ms;
            if !self.chunks.get(index).is_some_and(young) {
                return;
            }
            self.note_chunk_due(index, ttl_ms);
        }
    }
}

/// Appends the expired messages among `from..=to` of a chunk to `expired`. All of them are ready or delayed, and `rule`
/// is for their kind. Returns when the next of them may expire.
fn look_at<L>(held: &Held<L>, from: u32, to: u32, rule: Rule, expired: &mut Vec<(u32, u32)>) -> u64 {
    let first_ms = rule.by_queue_ms(held.received.first_ms);
    if rule.by_queue_ms(held.received.last_ms) <= rule.now_ms {
        add(expired, from, to);
        return NEVER_MS;
    }
    let mut next_ms = NEVER_MS;
    if first_ms > rule.now_ms {
        next_ms = first_ms;
        if !held.details.as_ref().is_some_and(|details| details.has_deadlines()) {
            return next_ms;
        }
    }
    for delta in from..=to {
        let due_ms = rule.due_ms(held, delta);
        if due_ms > rule.now_ms {
            next_ms = next_ms.min(due_ms);
        } else {
            add(expired, delta, delta);
        }
    }
    next_ms
}

/// Appends a run, or extends the last one if it continues that.
fn add(runs: &mut Vec<(u32, u32)>, from: u32, to: u32) {
    match runs.last_mut() {
        Some(last) if last.1 + 1 == from => last.1 = to,
        _ => runs.push((from, to)),
    }
}
