//! Priorities: a queue has a backlog for each, and serves the highest first.
//!
//! Backlogs have numbers, and the top byte of a message's number is that of its backlog. The first one is part of the
//! queue, the others are made with their first message. No operation depends on how many messages wait, and the few
//! that look at every backlog see used ones only.
//!
//! They are served from the highest priority down. In a queue that was converted from another type, which has the
//! backlogs of both, [`FormerPriorities`](posthouse_model::queue_settings::former_priorities::FormerPriorities) says in
//! which order.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::queue_settings::priorities::{OverflowPriority, PriorityOrder};

use crate::backlog::Backlog;
use crate::backlog::by_priority::Others;
use crate::backlog::common::Common;
use crate::chunks::Settled;
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the first backlog and every other that ever had a message, in the order in which they are served.
    pub fn backlogs(&self) -> impl Iterator<Item = &Backlog<L>> {
        (0..self.backlog_count()).filter_map(|rank| self.backlog(self.backlog_at(rank)))
    }

    pub(crate) fn backlog_count(&self) -> usize {
        self.others.as_ref().map_or(1, |others| others.backlogs())
    }

    /// Returns the backlog at this rank in the serving order.
    pub(crate) fn backlog_at(&self, rank: usize) -> u8 {
        self.others.as_ref().map_or(0, |others| others.backlog_at(rank))
    }

    /// Returns the backlog with this number, if it was ever used.
    #[inline]
    pub(crate) fn backlog(&self, number: u8) -> Option<&Backlog<L>> {
        if number == 0 { Some(&self.first) } else { self.others.as_ref()?.get(number) }
    }

    /// Returns the backlog that a message is in.
    #[inline]
    pub(crate) fn backlog_with(&self, seq: Seq) -> Option<&Backlog<L>> {
        self.backlog(backlog_of(seq))
    }

    /// Runs `act` on a backlog, if it exists.
    #[inline]
    pub(crate) fn in_backlog<T: Default>(
        &mut self,
        number: u8,
        act: impl FnOnce(&mut Backlog<L>, &mut Common<L>) -> T,
    ) -> T {
        if number == 0 {
            return act(&mut self.first, &mut self.common);
        }
        let Some(others) = &mut self.others else { return T::default() };
        others.change(number, |backlog| act(backlog, &mut self.common))
    }

    /// Runs `act` on every backlog, in serving order.
    pub(crate) fn in_each_backlog(&mut self, mut act: impl FnMut(&mut Backlog<L>, &mut Common<L>)) {
        for rank in 0..self.backlog_count() {
            self.in_backlog(self.backlog_at(rank), &mut act);
        }
    }

    /// Makes a backlog, unless there is one with this number.
    #[inline]
    pub(crate) fn make_backlog(&mut self, number: u8) {
        if self.backlog(number).is_none() {
            let others = self.others.get_or_insert_with(|| Box::new(Others::new()));
            others.add(number, &self.common.settings);
        }
    }

    /// Brings the order of the backlogs in line with the settings.
    pub(crate) fn review_order(&mut self) {
        if let Some(others) = &mut self.others {
            others.review_order(&self.common.settings);
        }
    }

    /// Recomputes the time of the next expiry or end of a delay in the backlogs after the first.
    pub(crate) fn review_others_due(&mut self) {
        if let Some(others) = &mut self.others {
            others.review_due();
        }
    }

    /// Takes messages from the backlogs whose turn it is; see [`Self::take_any`].
    pub(crate) fn take_by_priority(
        &mut self,
        limits: Limits,
        settle: bool,
        runs: &mut Vec<Run>,
    ) -> (TakeEnd, Settled) {
        let (from, mut left) = (runs.len(), limits);
        if self.others.is_none() {
            return self.first.take(&mut left, from, settle, runs, &mut self.common);
        }
        let order = self.settings().priority_order;
        // In `skipped` backlogs all ready messages are for other consumers.
        let (mut settled, mut skipped) = (Settled::default(), Vec::new());
        while left.messages > 0 && (left.bytes > 0 || runs.len() == from) {
            // Consumers that keep up end here each time, without a look at every backlog.
            if self.ready() == 0 {
                return (TakeEnd::Parked, settled);
            }
            let others = self.others.as_deref_mut();
            let next = others.and_then(|others| others.next_turn(&self.first, order, &skipped));
            let Some((number, most)) = next else { return (TakeEnd::Parked, settled) };
            let turn = left.messages.min(most);
            let mut part = Limits { messages: turn, ..left };
            let (end, one) = self
                .in_backlog(number, |backlog, common| backlog.take(&mut part, from, settle, runs, common));
            let took = turn - part.messages;
            if let Some(others) = self.others.as_mut().filter(|_| order == PriorityOrder::Weighted) {
                others.note_served(number, took);
            }
            settled.add(one);
            left = Limits { messages: left.messages - took, bytes: part.bytes };
            match end {
                TakeEnd::NeedsPageIn | TakeEnd::Searching => return (end, settled),
                TakeEnd::Parked if took == 0 => skipped.push(number),
                TakeEnd::Parked | TakeEnd::Limit => {}
            }
        }
        (TakeEnd::Limit, settled)
    }

    /// Returns the numbers of the backlogs with ready messages, in the current serving order; a queue without
    /// priorities has one.
    pub(crate) fn serving_order(&mut self) -> Vec<u8> {
        let order = self.settings().priority_order;
        let Some(others) = &mut self.others else { return vec![0] };
        let next = others.next_turn(&self.first, order, &[]).map(|(number, _)| number);
        let ready = self.backlogs().filter(|backlog| backlog.counts.ready.messages > 0);
        let rest = ready.map(Backlog::number).filter(|&number| Some(number) != next);
        next.into_iter().chain(rest).collect()
    }

    /// Returns the backlog to drop messages from when the queue is too long; with `delayed_only`, only delayed messages
    /// are considered.
    pub(crate) fn backlog_to_drop(&self, delayed_only: bool) -> u8 {
        if self.others.is_none() {
            return 0;
        }
        let can_drop = |backlog: &&Backlog<L>| {
            backlog.has_delays() || (!delayed_only && backlog.counts.ready.messages > 0)
        };
        let mut numbers = self.backlogs().filter(can_drop).map(Backlog::number);
        let number = match self.settings().overflow_priority {
            OverflowPriority::Lowest => numbers.last(),
            OverflowPriority::Highest => numbers.next(),
        };
        number.unwrap_or(0)
    }

    /// Returns whether a backlog has no messages, delivered or on their way to another queue.
    pub fn is_backlog_empty(&self, backlog: u8) -> bool {
        self.backlog(backlog).is_none_or(Backlog::is_empty)
    }

    /// Treats the backlogs as time slots instead of priorities: the earliest is needed first. Such a queue has no
    /// consumers.
    pub fn order_backlogs_by_time(&mut self) {
        self.others.get_or_insert_with(|| Box::new(Others::new())).by_time = true;
    }

    /// Returns the numbers of the backlogs in the order in which they are needed.
    pub(crate) fn backlogs_by_need(&self) -> Vec<u8> {
        let mut backlogs: Vec<_> = self.backlogs().collect();
        if self.others.as_ref().is_some_and(|others| others.by_time) {
            // A backlog with only an open tail has just received its first messages.
            backlogs.sort_by_key(|backlog| backlog.chunks.get(0).map_or(0, |held| held.received.first_ms));
        }
        backlogs.into_iter().map(Backlog::number).collect()
    }
}
