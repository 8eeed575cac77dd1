//! Consumers with a selector, and browsers.
//!
//! Each selector has a *search*: a place in every backlog, up to which it has seen all ready messages, and the messages
//! behind these places that have become ready since. Consumers with the same selector share a search and take turns.
//! Every browser has its own, and never looks back.
//!
//! A search changes nothing about the messages that it does not match. Those that it takes are
//! [ahead](crate::backlog::ahead) of the backlog's cursor. It reads chunks from disk for itself, one per backlog, so
//! that paging out does not take them away and a long backlog does not come into memory.

mod scan;
pub(crate) mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::args::selection::{Mode, Selection, rank};
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::chunks::Settled;
use crate::delivery::consumers::{ConsumerId, Role, Standing};
use crate::delivery::groups::{Claim, Taker, Team};
use crate::delivery::run::{Limits, Round, Run, TakeEnd};
use crate::queue::Queue;
use scan::Turn;
use search::{Member, Search};

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Adds a consumer with a selector, or a browser. It gets messages at its first [`Self::take`]. A browser that
    /// comes from another leader has `seen` the messages up to these, one of each backlog.
    pub fn add_selecting(
        &mut self,
        id: ConsumerId,
        waker: W,
        exclusive: bool,
        selection: Selection,
        seen: &[Seq],
    ) {
        let role = if selection.browses() { Role::Browses } else { Role::Selects };
        self.consumers.add_as(role, id, waker, rank(0, &selection.arguments), exclusive);
        let mut search = Search::new(selection);
        for &last in seen {
            // Numbers that were lost with their messages will be those of others.
            if let Some(backlog) = self.backlog_with(last) {
                search.place(backlog.number()).next = backlog.next_seq.min(last.saturating_add(1));
            }
        }
        let searches = self.common.searches.get_or_insert_default();
        let shared = searches.all.iter().find(|(_, other)| other.is_shared_with(&search));
        let key = shared.map_or(id, |(&key, _)| key);
        searches.all.entry(key).or_insert(search).members += 1;
        searches.members.insert(id, Member { search: key, standing: Standing::Blocked });
    }

    /// Returns whether a new consumer would discard messages that a present one wants, or the other way round.
    pub fn conflicts_with(&self, new: Option<&Selection>) -> bool {
        let all = self.common.searches.iter().flat_map(|searches| searches.all.values());
        let mut taking = all.filter(|search| !search.browses());
        let selector = new.and_then(|new| new.selector.as_ref());
        match new.map_or(Mode::Take, |new| new.mode) {
            Mode::Browse => false,
            Mode::Take => {
                taking.any(|search| search.mode == Mode::Discard && search.selector.as_ref() != selector)
            }
            Mode::Discard => {
                let alike = taking.filter(|search| search.selector.as_ref() == selector);
                alike.map(|search| search.members).sum::<usize>() < self.consumers.len()
            }
        }
    }

    /// Returns whether this is a consumer with a selector, or a browser.
    #[inline]
    pub(crate) fn has_selection(&self, id: ConsumerId) -> bool {
        self.common.searches.as_ref().is_some_and(|searches| searches.members.contains_key(&id))
    }

    /// Returns whether a consumer with a selector could take messages now.
    pub fn any_selecting(&self) -> bool {
        let mut members = self.common.searches.iter().flat_map(|searches| &searches.members);
        members.any(|(&id, member)| member.standing != Standing::Blocked && !self.consumers.is_browser(id))
    }

    /// Returns whether any consumer could take messages now, with a selector or without.
    pub fn is_awaited(&self) -> bool {
        self.consumers.any_active() || self.any_selecting()
    }

    /// Leaves a consumer's turns to the others with its selector, until it takes again.
    pub(crate) fn block_selecting(&mut self, id: ConsumerId) {
        if let Some(searches) = &mut self.common.searches {
            searches.set(id, Standing::Blocked);
        }
    }

    /// Removes a consumer from its search, which ends with the last one.
    pub(crate) fn remove_selecting(&mut self, id: ConsumerId) {
        let Some(searches) = &mut self.common.searches else { return };
        let Some(search) = searches.set(id, Standing::Blocked) else { return };
        search.members -= 1;
        search.waiting.retain(|&other| other != id);
        let has_ended = search.members == 0;
        if let Some(member) = searches.members.remove(&id).filter(|_| has_ended) {
            searches.all.remove(&member.search);
            self.common.groups.iter_mut().for_each(|groups| groups.forget_team(Some(member.search)));
        }
        self.common.searches.take_if(|searches| searches.members.is_empty());
    }

    /// Wakes consumers of each search that has messages to look at.
    #[cold]
    pub(crate) fn wake_searches(&mut self, wakes: &mut Vec<W>) {
        let all = self.common.searches.iter().flat_map(|searches| &searches.all);
        let idle = all.filter(|(_, search)| {
            search.wanted.is_none() && search.reader.is_none() && !search.parked.is_empty()
        });
        for id in idle.flat_map(|(&key, search)| self.to_wake(Some(key), search)).collect::<Vec<_>>() {
            self.run_selecting(id, wakes);
        }
    }

    /// Returns the parked consumers for whose groups a search has messages, and one for all other messages.
    fn to_wake(&self, team: Team, search: &Search) -> Vec<ConsumerId> {
        let groups = self.common.groups.as_deref();
        let has_news =
            |backlog: &Backlog<L>| backlog.counts.ready.messages > 0 && search.is_behind(backlog.next_seq);
        let mut needs_any =
            self.backlogs().any(has_news) && !groups.is_some_and(|groups| groups.stalls(team));
        let mut owners = BTreeSet::new();
        for claim in groups.into_iter().flat_map(|groups| groups.claims_on_skipped(team)) {
            match claim {
                Claim::Only(owner) => _ = owners.insert(owner),
                Claim::Anybody => needs_any = true,
                Claim::Nobody => {}
            }
        }
        let most = owners.len() + usize::from(needs_any);
        let parked = search.parked.iter().copied().filter(|&id| self.has_turn(id));
        parked.filter(|id| std::mem::take(&mut needs_any) || owners.contains(id)).take(most).collect()
    }

    fn run_selecting(&mut self, id: ConsumerId, wakes: &mut Vec<W>) {
        if let Some(searches) = &mut self.common.searches {
            searches.set(id, Standing::Running);
        }
        wakes.extend(self.consumers.waker(id).cloned());
    }

    /// Returns false while a consumer must leave all messages to others. The owner of a group does not wait for higher
    /// priorities, which may not take its messages.
    fn has_turn(&self, id: ConsumerId) -> bool {
        let is_owner = || self.common.groups.as_ref().is_some_and(|groups| groups.is_owner(id));
        self.consumers.is_browser(id)
            || self.consumers.sharers(id) > 0
            || is_owner() && self.consumers.may_take(id)
    }

    /// As [`Self::take`], for a consumer with a selector or a browser.
    pub(crate) fn take_selected(
        &mut self,
        id: ConsumerId,
        limits: Limits,
        settle: bool,
        runs: &mut Vec<Run>,
        wakes: &mut Vec<W>,
    ) -> (TakeEnd, Settled) {
        // Outside the queue meanwhile, whose backlogs are changed with all that they share.
        let Some(mut searches) = self.common.searches.take() else { return Default::default() };
        let (mut end, mut settled, mut successors) = (TakeEnd::Parked, Settled::default(), Vec::new());
        let (team, mut needs_groups) = (searches.team_of(id), false);
        let reader = team.and_then(|key| searches.all.get(&key)?.reader);
        let has_turn = self.has_turn(id) && reader.is_none_or(|reader| reader == id);
        searches.set(id, Standing::Running);
        self.begin_taking(
            Taker { consumer: Some(id), team, settles: settle, ..Taker::default() },
            |consumers| searches.active_in(team).filter(|&peer| consumers.may_take(peer)).collect(),
        );
        if let Some(search) = team.and_then(|key| searches.all.get_mut(&key)).filter(|_| has_turn) {
            let others = search.parked.iter().copied().filter(|&other| self.has_turn(other));
            let share = match others.count() {
                0 => u32::MAX,
                others => search.round.next_share(self.ready(), others + 1),
            };
            let from = runs.len();
            let mut turn =
                Turn::new(Limits { messages: limits.messages.min(share), ..limits }, settle, team, runs);
            (end, settled, needs_groups) = (self.scan(search, &mut turn), turn.settled, turn.needs_groups);
            if !settle && !search.browses() {
                self.consumers.note_taken(&runs[from..]);
            }
            if end == TakeEnd::Parked || self.ready() == 0 {
                search.round = Round::default();
            }
            if end == TakeEnd::Limit && share < limits.messages {
                // Waking only the next in line keeps the order of turns. With groups, any of them may own messages.
                let parked = search.parked.iter().copied();
                match self.has_groups() {
                    true => successors.extend(parked),
                    false => successors
                        .extend(parked.filter(|&next| self.ready() > 0 && self.has_turn(next)).take(1)),
                }
                end = TakeEnd::Parked;
            }
            search.reader = (end == TakeEnd::NeedsPageIn && self.has_groups()).then_some(id);
            search.waiting.retain(|&other| other != id);
            match end {
                TakeEnd::NeedsPageIn => search.waiting.push(id),
                _ => {
                    wakes.extend(search.waiting.drain(..).filter_map(|id| self.consumers.waker(id).cloned()))
                }
            }
        }
        match end {
            TakeEnd::Parked => _ = searches.set(id, Standing::Parked),
            TakeEnd::Searching => successors.push(id),
            TakeEnd::Limit | TakeEnd::NeedsPageIn => {}
        }
        self.common.searches = Some(searches);
        successors.into_iter().for_each(|id| self.run_selecting(id, wakes));
        if needs_groups {
            self.start_groups();
        }
        if self.take_freed() {
            self.wake(wakes);
        } else if self
            .common
            .groups
            .as_ref()
            .is_some_and(|groups| groups.has_skipped(team) || !has_turn || reader.is_some())
        {
            self.wake_searches(wakes);
        }
        (end, settled)
    }

    /// Returns the chunks that searches wait for, by their first numbers, with their places in segments. Each must be
    /// answered by [`Self::read_for_searches`], also one that has no such place any more.
    pub fn wanted_by_searches(&self) -> Vec<(Seq, Option<L>)> {
        let all = self.common.searches.iter().flat_map(|searches| searches.all.values());
        let wanted: BTreeMap<Seq, Option<L>> = all
            .filter_map(|search| search.wanted)
            .map(|first_seq| (first_seq, self.page_state(first_seq).and_then(|state| state.location())))
            .collect();
        wanted.into_iter().collect()
    }

    /// Gives a chunk to the searches that wait for it, and wakes their consumers. Without the chunk, they look again
    /// where it is.
    pub fn read_for_searches(&mut self, first_seq: Seq, chunk: Option<&Arc<Chunk>>, wakes: &mut Vec<W>) {
        chunk.inspect(|chunk| self.surveyed(first_seq, chunk));
        let all = self.common.searches.iter_mut().flat_map(|searches| searches.all.values_mut());
        for search in all.filter(|search| search.wanted == Some(first_seq)) {
            search.receive(first_seq, chunk.cloned());
            wakes.extend(search.waiting.drain(..).filter_map(|id| self.consumers.waker(id).cloned()));
        }
        // Those that waited may have left, or have no credit any more.
        self.wake_searches(wakes);
    }
}

impl<L: Copy> Backlog<L> {
    /// Shows `first..=last`, which have become ready, to the searches that have passed them.
    #[inline]
    pub(crate) fn offer_again(&self, first: Seq, last: Seq, common: &mut Common<L>) {
        if let Some(searches) = &mut common.searches {
            let any_ready = |first, last| {
                self.chunks.covering(first, last).any(|held| self.ready_within(held, first, last).is_some())
            };
            searches.all.values_mut().for_each(|search| search.look_again(first, last, any_ready));
        }
    }
}
