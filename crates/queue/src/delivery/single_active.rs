//! One consumer at a time: `x-single-active-consumer`.
//!
//! The first consumer of a queue is active; the others wait. When it is removed, the longest-waiting consumer of the
//! highest priority takes over at once, even if messages are still unacknowledged. A consumer of a higher priority than
//! the active one also takes over, but only after the active one has settled or requeued all its messages. Until then
//! nothing is delivered, so the two never hold messages at the same time.
//!
//! A queue without the setting works like this while it has one of ActiveMQ's exclusive consumers.
//!
//! Consumers are numbered in order of arrival, so the lowest number has waited longest.

use posthouse_model::args::selection::EXCLUSIVE_RANK_MIN;
use posthouse_model::ids::Seq;

use crate::chunks::ranges::SeqRanges;
use crate::delivery::consumers::{ConsumerId, Consumers, Role};
use crate::delivery::run::Run;

/// The consumer whose turn it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct SingleActive {
    /// Whether the queue has the setting, and not only exclusive consumers.
    is_setting: bool,
    active: Option<ConsumerId>,
    /// A consumer of higher priority waits for the active one to have nothing outstanding.
    yielding: bool,
    /// The unacknowledged messages of the active consumer.
    outstanding: SeqRanges,
    /// The active consumer was replaced while others settled, and has not been woken.
    pub(crate) unwoken: bool,
    /// The active consumer as of the last [`Consumers::wake_changed`].
    announced: Option<ConsumerId>,
}

/// Whether a consumer is given messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Activity {
    /// Active, like all other consumers.
    Up,
    /// The only active consumer.
    SingleActive,
    /// Inactive while another consumer is active.
    Waiting,
}

impl Activity {
    /// Returns the name in listings, which is RabbitMQ's `activity_status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::SingleActive => "single_active",
            Self::Waiting => "waiting",
        }
    }
}

impl<W: Clone> Consumers<W> {
    /// Returns whether one consumer at a time may take.
    pub fn is_single_active(&self) -> bool {
        self.single.is_some()
    }

    /// Returns the waker of the single active consumer.
    pub fn active_waker(&self) -> Option<&W> {
        self.waker(self.single.as_ref()?.active?)
    }

    /// Returns whether a consumer is given messages.
    pub fn activity(&self, id: ConsumerId) -> Activity {
        match &self.single {
            None => Activity::Up,
            Some(single) if single.active == Some(id) => Activity::SingleActive,
            Some(_) if self.is_browser(id) => Activity::Up,
            Some(_) => Activity::Waiting,
        }
    }

    /// Wakes the consumers that have become or ceased to be the active one since the last call, also if they cannot
    /// take anything: their clients may want to know.
    #[inline]
    pub fn wake_changed(&mut self, wakes: &mut Vec<W>) {
        if let Some(single) = self.single.as_mut().filter(|single| single.announced != single.active) {
            let changed = [std::mem::replace(&mut single.announced, single.active), single.active];
            wakes.extend(changed.into_iter().filter_map(|id| self.waker(id?).cloned()));
        }
    }

    /// Turns the queue's setting on or off.
    pub(crate) fn set_single_active(&mut self, is_setting: bool) {
        self.switch(is_setting || self.highest_priority() >= Some(EXCLUSIVE_RANK_MIN));
        if let Some(single) = &mut self.single {
            single.is_setting = is_setting;
        }
    }

    /// Begins with the first exclusive consumer, and ends with the last.
    pub(crate) fn follow_exclusive_consumers(&mut self) {
        self.set_single_active(self.single.as_ref().is_some_and(|single| single.is_setting));
    }

    fn switch(&mut self, on: bool) {
        if on == self.is_single_active() {
            return;
        }
        let ids: Vec<ConsumerId> = self.iter().map(|(id, _)| id).collect();
        for &id in &ids {
            self.leave(id);
        }
        self.forget_shares();
        self.single = on.then(Box::default);
        for &id in &ids {
            self.enter(id);
        }
        self.choose_active();
    }

    /// Returns whether a consumer may take as far as the others' priorities allow.
    pub(crate) fn may_take(&self, id: ConsumerId) -> bool {
        self.single.as_ref().is_none_or(|single| single.active == Some(id) && !single.yielding)
    }

    /// Records the messages delivered to the active consumer.
    pub(crate) fn note_taken(&mut self, runs: &[Run]) {
        let Some(single) = &mut self.single else { return };
        for run in runs {
            single.outstanding.insert(run.first_seq, run.last_seq());
        }
    }

    /// Makes a consumer active that has `first..=last` from an earlier leader, unless the active one has messages too.
    pub(crate) fn restore_active(&mut self, id: ConsumerId, first: Seq, last: Seq) {
        let Some(single) = self.single.as_ref().filter(|_| self.standing(id).is_some()) else { return };
        let Some(active) = single.active.filter(|&active| active == id || single.outstanding.is_empty())
        else {
            return;
        };
        self.leave(active);
        if let Some(single) = &mut self.single {
            (single.active, single.yielding) = (Some(id), false);
            single.outstanding.take_within(first, last);
            single.outstanding.insert(first, last);
        }
        self.enter(id);
        self.choose_active();
    }

    /// Notes that consumers have settled or returned messages.
    pub(crate) fn note_back(&mut self, first: Seq, last: Seq) {
        let Some(single) = &mut self.single else { return };
        single.outstanding.take_within(first, last);
        if single.yielding && single.outstanding.is_empty() {
            single.unwoken = true;
            self.choose_active();
        }
    }

    /// Forgets a removed consumer.
    pub(crate) fn forget_active(&mut self, id: ConsumerId) {
        let Some(single) = &mut self.single else { return };
        if single.active == Some(id) {
            // Its unacknowledged messages belong to no consumer: they must not keep the next one from being replaced.
            **single = SingleActive { is_setting: single.is_setting, ..SingleActive::default() };
        }
        self.choose_active();
    }

    /// Makes the right consumer active, or lets the active one yield to it.
    pub(crate) fn choose_active(&mut self) {
        let Some(single) = &self.single else { return };
        let (active, yielding, has_any) = (single.active, single.yielding, !single.outstanding.is_empty());
        let candidates = self.iter().filter(|(_, consumer)| consumer.role != Role::Browses);
        let best = candidates.map(|(id, consumer)| (consumer.priority, std::cmp::Reverse(id))).max();
        let Some((best_priority, std::cmp::Reverse(best))) = best else { return };
        let outranked =
            active.and_then(|id| self.standing(id)).is_none_or(|(priority, _)| priority < best_priority);
        let (next, yields) = match active {
            Some(active) if !outranked => (active, false),
            Some(active) if has_any => (active, true),
            _ => (best, false),
        };
        if (Some(next), yields) == (active, yielding) {
            return;
        }
        if let Some(active) = active {
            self.leave(active);
        }
        if let Some(single) = &mut self.single {
            (single.active, single.yielding) = (Some(next), yields);
        }
        self.enter(next);
    }

    /// Counts a consumer that may take from now on.
    fn enter(&mut self, id: ConsumerId) {
        if self.may_take(id)
            && let Some((priority, standing)) = self.standing(id)
        {
            self.count(id, priority, standing);
        }
    }

    /// Stops counting a consumer as eligible.
    fn leave(&mut self, id: ConsumerId) {
        if self.may_take(id)
            && let Some((priority, standing)) = self.standing(id)
        {
            self.uncount(id, priority, standing);
        }
    }
}
