//! Groups for consumers with a selector.
//!
//! A search *skips* a match whose group belongs to another consumer, and all later matches of that group. They stay
//! ready where they are. When a consumer of the search may have them, they are *recalled*, and the search looks at them
//! again. A message that a selector excludes holds up nothing.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};

use super::{Claim, GroupId, Groups, Label, State, Team, WINDOW_MESSAGES};
use crate::delivery::consumers::ConsumerId;

/// Messages that are recalled at once at most.
const RECALLED_MAX: u32 = 256;

/// The messages that searches have skipped.
#[derive(Clone, Default, Debug)]
pub(super) struct Skipped {
    /// Those of each search, by group. None of the sets is empty.
    lines: BTreeMap<Team, BTreeSet<(GroupId, Seq)>>,
    by_seq: BTreeMap<(Seq, Team), GroupId>,
}

impl Skipped {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.by_seq.len() * (size_of::<(Seq, Team, GroupId)>() + size_of::<(GroupId, Seq)>()) * 3 / 2
    }

    fn remove(&mut self, team: Team, seq: Seq) {
        if let Some((group, lines)) = self.by_seq.remove(&(seq, team)).zip(self.lines.get_mut(&team)) {
            lines.remove(&(group, seq));
            if lines.is_empty() {
                self.lines.remove(&team);
            }
        }
    }

    /// Returns a group's first message in a backlog.
    fn head(&self, team: Team, group: GroupId, backlog: u8) -> Option<Seq> {
        let mut line = self.lines.get(&team)?.range((group, first_of_backlog(backlog))..=(group, Seq::MAX));
        line.next().map(|&(_, seq)| seq).filter(|&seq| backlog_of(seq) == backlog)
    }

    /// Returns the first message of each group in each backlog.
    fn heads(&self, team: Team) -> impl Iterator<Item = (GroupId, Seq)> {
        let lines = self.lines.get(&team);
        std::iter::successors(lines.and_then(|lines| lines.first().copied()), move |&(group, seq)| {
            lines?.range((group, seq | (first_of_backlog(1) - 1))..).next().copied()
        })
    }
}

impl Groups {
    /// Gives the taker a match of its selector, or skips it and returns false.
    pub(crate) fn take_or_skip(&mut self, seq: Seq, label: Option<Label>) -> bool {
        let Some(label @ Label { group, .. }) = label else {
            self.forget(seq, seq);
            return true;
        };
        let (team, claim) = (self.taker.team, self.assign(group));
        let is_next = self.skipped.head(team, group, backlog_of(seq)).is_none_or(|head| seq < head);
        let may_take = is_next && self.allows_taker(claim) && !self.follows_retry(group, seq);
        if may_take {
            self.forget(seq, seq);
            self.take_new(seq, group);
            self.note_use(label);
            // A message may wait behind it for a consumer without a selector.
            self.freed |= !self.lines.is_empty();
        } else {
            self.skipped.lines.entry(team).or_default().insert((group, seq));
            self.skipped.by_seq.insert((seq, team), group);
        }
        may_take
    }

    /// Takes up to `most` of the oldest skipped messages of a backlog that the taker may have now.
    pub(crate) fn recall(&mut self, backlog: u8, most: u32) -> Vec<Seq> {
        let team = self.taker.team;
        let heads = self.skipped.heads(team).filter(|&(_, seq)| backlog_of(seq) == backlog);
        let open = heads.filter(|&(group, _)| self.allows_taker(self.claim(team, group)));
        let mut next: BTreeMap<Seq, GroupId> = open.map(|(group, seq)| (seq, group)).collect();
        let mut recalled = Vec::new();
        while recalled.len() < most.min(RECALLED_MAX) as usize
            && let Some((seq, group)) = next.pop_first()
        {
            if !self.follows_retry(group, seq) {
                self.skipped.remove(team, seq);
                recalled.push(seq);
                next.extend(self.skipped.head(team, group, backlog).map(|head| (head, group)));
            }
        }
        recalled
    }

    /// Returns who could recall messages of a search.
    pub(crate) fn claims_on_skipped(&self, team: Team) -> impl Iterator<Item = Claim> {
        let heads = self.skipped.heads(team).filter(|&(group, seq)| !self.follows_retry(group, seq));
        heads.map(move |(group, _)| self.claim(team, group))
    }

    /// Returns whether a consumer has unacknowledged messages of any group.
    pub(crate) fn is_owner(&self, consumer: ConsumerId) -> bool {
        self.owned.contains_key(&consumer)
    }

    /// Returns whether a search has skipped messages.
    pub(crate) fn has_skipped(&self, team: Team) -> bool {
        self.skipped.lines.contains_key(&team)
    }

    /// Returns whether a search may skip no more messages, and must wait.
    pub(crate) fn stalls(&self, team: Team) -> bool {
        self.skipped.lines.get(&team).is_some_and(|lines| lines.len() >= WINDOW_MESSAGES)
    }

    /// Forgets a search that has ended.
    pub(crate) fn forget_team(&mut self, team: Team) {
        for (_, seq) in self.skipped.lines.remove(&team).unwrap_or_default() {
            self.skipped.by_seq.remove(&(seq, team));
        }
    }

    /// Tells all searches that `first..=last` are taken or removed, which may also free their groups.
    pub(super) fn unskip(&mut self, first: Seq, last: Seq) {
        self.freed |= !self.skipped.is_empty();
        while let Some((&(seq, team), _)) = self.skipped.by_seq.range((first, None)..).next()
            && seq <= last
        {
            self.skipped.remove(team, seq);
        }
    }

    pub(super) fn allows_taker(&self, claim: Claim) -> bool {
        claim == Claim::Anybody || Some(claim) == self.taker.consumer.map(Claim::Only)
    }

    /// Returns whether an earlier message of the group is a delayed retry.
    fn follows_retry(&self, group: GroupId, seq: Seq) -> bool {
        let is_delayed = |seq| self.entries.get(seq).is_some_and(|entry| entry.state == State::Delayed);
        let earlier = (group, first_of_backlog(backlog_of(seq)))..(group, seq);
        self.groups.get(&group).is_some_and(|state| state.delayed > 0)
            && self.lines.range(earlier).any(|(_, seq)| is_delayed(seq))
    }
}
