//! A follower: it applies the changes that the leader of its group has decided on, and makes none of its own.
//!
//! It has no consumers, and nothing in it is delivered, expires or is dropped for a limit. So its settings are not in
//! force until it leads, and then it is as after a restart: every message that was there counts as redelivered, unless
//! its owner [knows](Queue::limit_redelivered) how far earlier leaders have delivered.
//!
//! Requests of sessions to a follower change nothing: the leader decides, and asks the sessions again.
//!
//! A leader that is deposed follows. Changes that it has proposed and that were not committed are undone: the new
//! leader may never have seen them. Only how often messages failed may differ between replicas: attempts count when
//! they are proposed, and those of removed messages are forgotten then.

use std::collections::BTreeMap;

use posthouse_model::exchange::arguments::WindowLimits;
use posthouse_model::ids::{Seq, first_of_backlog};
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_settings::QueueSettings;

use crate::backlog::{Backlog, Recovered};
use crate::chunks::Held;
use crate::durable::apply::Retries;
use crate::durable::restore::{Known, Segments, put_in_force};
use crate::notes::Note;
use crate::queue::Queue;

/// State of a following replica that takes effect when it leads.
#[derive(Debug)]
pub(crate) struct Following {
    pub(crate) settings: QueueSettings,
    pub(crate) retries: Retries,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns whether the changes of this queue are decided by another replica.
    #[inline]
    pub fn is_following(&self) -> bool {
        self.following.is_some()
    }

    /// Becomes a follower. Forgets consumers, deliveries and uncommitted proposals.
    pub fn follow(&mut self, now_ms: u64) {
        if self.is_following() {
            return;
        }
        let (mut backlogs, mut known) = (BTreeMap::new(), Known::default());
        self.in_each_backlog(|backlog, _| {
            backlog.close_tail();
            known.attempts.extend(backlog.attempts());
            known.delivery_times.extend(backlog.timed());
            known.delays.extend(backlog.delays());
            backlogs.insert(backlog.number(), backlog.as_recovered());
        });
        // Building a large window anew would take long.
        let mut window = self.window.take();
        window.iter_mut().for_each(|window| window.follow());
        known.notes = self.notes(0, now_ms).into_iter().map(|note| (note.key, note.value)).collect();
        let mut follower = Self::following(backlogs, known, self.settings().clone());
        follower.window = window;
        follower.common.released = std::mem::take(&mut self.common.released);
        follower.common.removed_counts = self.common.removed_counts.clone();
        *self = follower;
    }

    /// Creates a follower with these messages.
    pub(crate) fn following(
        backlogs: BTreeMap<u8, Recovered<L>>,
        mut known: Known,
        settings: QueueSettings,
    ) -> Self {
        let mut follower = Self::default();
        backlogs.into_iter().for_each(|(backlog, found)| follower.recover_backlog(backlog, found));
        known.delivery_times.sort_unstable_by_key(|range| range.first);
        // Messages that are due become ready when this replica leads.
        follower.restore_times(&known.delivery_times, 0);
        let retries = Retries::new(known.attempts, known.delays);
        follower.following = Some(Box::new(Following { settings, retries }));
        let (values, others): (Vec<_>, Vec<_>) = known
            .notes
            .iter()
            .map(|(key, value)| (&key[..], &value[..]))
            .partition(|(key, _)| Note::is_of_values(key));
        if !values.is_empty() {
            follower.follow_values(values);
        }
        others.into_iter().for_each(|(key, value)| follower.follow_note(key, value));
        follower
    }

    /// Begins to lead, with all applied that earlier leaders have committed. Until it is [opened](Self::end_opening),
    /// messages neither expire nor are dropped. Segments are read as by [`restore`](crate::durable::restore()).
    pub fn lead(&mut self, segments: &mut impl Segments<L>, now_ms: u64) {
        let Some(following) = self.following.take() else { return };
        self.in_each_backlog(|backlog, _| {
            backlog.close_tail();
            backlog.redelivered_below = backlog.next_seq;
        });
        self.replicate();
        let (attempts, delays) = following.retries.within(0, Seq::MAX);
        let known = Known { attempts, delays, ..Known::default() };
        self.is_opening = true;
        put_in_force(self, following.settings, known, segments, now_ms);
        self.in_each_backlog(|backlog, common| backlog.end_times_of_leader(now_ms, common));
    }

    /// Tells a new leader how far earlier ones may have delivered. `below` gets a number of each backlog, and returns
    /// the first one there that has certainly never left the queue.
    pub fn limit_redelivered(&mut self, below: impl Fn(Seq) -> Seq) {
        self.in_each_backlog(|backlog, _| {
            backlog.redelivered_below = backlog.redelivered_below.min(below(backlog.next_seq));
        });
    }

    /// Ends the opening phase, once all messages that clients hold from former leaders are marked unacknowledged. The
    /// others may expire from now on, and [`Self::take_removed`] returns those that exceed a limit. Returns false if
    /// the phase had already ended.
    pub fn end_opening(&mut self) -> bool {
        let was_opening = std::mem::take(&mut self.is_opening);
        if was_opening {
            self.in_each_backlog(|backlog, common| backlog.dead_letter_spent(common));
            self.enforce_limits();
        }
        was_opening
    }

    /// Takes over a note of the leader.
    pub(super) fn follow_note(&mut self, key: &[u8], value: &[u8]) {
        if Note::is_of_values(key) {
            self.follow_values([(key, value)]);
        } else if !self.restore_amendment(key, value) {
            self.remember_producer(key, value);
        }
    }

    /// Restores the deduplication window. The notes of a checkpoint must be passed together, since each has a part.
    fn follow_values<'a>(&mut self, notes: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) {
        let everything = WindowLimits { size: usize::MAX, ttl_ms: None };
        let wanted = self.following.as_ref().and_then(|following| following.settings.window_limits());
        self.window.get_or_insert_default().remember(notes, wanted.unwrap_or(everything), 0);
    }

    /// Returns the attempts and the delays in one of its backlogs, in order, for a checkpoint.
    pub(crate) fn retries_of(&self, backlog: &Backlog<L>) -> (Vec<AttemptRange>, Vec<DelayRange>) {
        match &self.following {
            Some(following) => {
                let first = first_of_backlog(backlog.number());
                following.retries.within(first, first | (first_of_backlog(1) - 1))
            }
            None => (backlog.attempts().collect(), backlog.delays().collect()),
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Returns the state that a restart would find, with the messages that are in memory.
    fn as_recovered(&self) -> Recovered<L> {
        let chunks = self.held().map(|held| {
            let recovered = Held::recovered(
                held.first_seq,
                held.span,
                self.permanently_settled(held),
                held.page_state.clone(),
            )
            .with_times(held.received, held.expires)
            .with_shares(held.shares.clone());
            Held { may_have_groups: held.may_have_groups, ..recovered }
        });
        Recovered {
            chunks: chunks.collect(),
            next_seq: self.next_seq,
            redelivered_below: self.delivered_below(),
        }
    }
}
