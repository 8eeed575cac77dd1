//! The waiting messages of each group, in order, and which consumer may take the first one.

use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};

use super::{Claim, Entry, Group, GroupId, Groups, State};

impl Groups {
    /// Returns a group's first waiting message in the backlog of `seq`.
    pub(super) fn head(&self, group: GroupId, seq: Seq) -> Option<Seq> {
        let backlog = first_of_backlog(backlog_of(seq));
        let mut line = self.lines.range((group, backlog)..=(group, Seq::MAX));
        line.next().map(|&(_, head)| head).filter(|&head| backlog_of(head) == backlog_of(seq))
    }

    /// Returns a group's first waiting message in each backlog.
    pub(super) fn heads(&self, group: GroupId) -> Vec<Seq> {
        let (mut heads, mut from) = (Vec::new(), Seq::MIN);
        while let Some(&(_, head)) = self.lines.range((group, from)..=(group, Seq::MAX)).next() {
            heads.push(head);
            match backlog_of(head).checked_add(1) {
                Some(backlog) => from = first_of_backlog(backlog),
                None => break,
            }
        }
        heads
    }

    /// Returns the state of a group that is about to get a message.
    pub(super) fn enter_group(&mut self, group: GroupId) -> &mut Group {
        let keeper = self.keeper(None, group);
        self.groups.entry(group).or_insert(Group { keeper, ..Group::default() })
    }

    /// Notes the consumers for which messages in `first..end` wait. Selectors had taken these ahead of the cursor, so
    /// other consumers could not have them until it has passed them.
    pub(crate) fn note_reached(&mut self, first: Seq, end: Seq) {
        for (_, entry) in self.entries.range(first..end).filter(|(_, entry)| entry.state == State::Returned) {
            if let Claim::Only(consumer) = self.claim(None, entry.group) {
                self.owed.push(consumer);
            }
        }
    }

    /// Marks a message of a group as waiting.
    pub(super) fn wait(&mut self, group: GroupId, seq: Seq) {
        let state = self.enter_group(group);
        state.waiting += 1;
        let state = *state;
        if state.unacked > 0 {
            self.waiting_for_owner += 1;
            if let Some(owner) = state.owner
                && self.owed.last() != Some(&owner)
            {
                self.owed.push(owner);
            }
        }
        self.join_line(group, state, seq);
    }

    /// Adds a message to its group's line.
    pub(super) fn join_line(&mut self, group: GroupId, state: Group, seq: Seq) {
        let head = self.head(group, seq);
        self.lines.insert((group, seq));
        if head.is_none_or(|head| seq < head) {
            if let Some(head) = head {
                self.remove_head(state, head);
            }
            self.insert_head(state, seq);
        }
    }

    /// Marks a message of a group as no longer waiting.
    pub(super) fn end_waiting(&mut self, entry: Entry, seq: Seq) {
        if entry.state == State::Passed {
            self.passed -= 1;
            self.passed_bytes -= u64::from(entry.bytes);
        }
        let Some(state) = self.groups.get(&entry.group) else { return };
        if state.unacked > 0 {
            self.waiting_for_owner -= 1;
        }
        self.leave_line(entry, seq);
    }

    /// Removes a message from its group's line, according to its entry.
    pub(super) fn leave_line(&mut self, entry: Entry, seq: Seq) {
        let Some(state) = self.groups.get_mut(&entry.group) else { return };
        match entry.state {
            State::Delayed => state.delayed -= 1,
            _ => state.waiting -= 1,
        }
        let state = *state;
        let was_head = self.head(entry.group, seq) == Some(seq);
        self.lines.remove(&(entry.group, seq));
        if was_head {
            self.remove_head(state, seq);
            if let Some(next) = self.head(entry.group, seq) {
                self.insert_head(state, next);
            }
        }
        self.forget_group(entry.group, state);
    }

    /// Decrements a group's count of unacknowledged messages.
    pub(super) fn uncount_unacked(&mut self, group: GroupId) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        let before = *state;
        state.unacked -= 1;
        let after = *state;
        if after.unacked == 0 {
            self.hand_over(group, before, after);
            self.freed |= after.waiting > 0;
            self.forget_group(group, after);
        }
    }

    pub(super) fn forget_group(&mut self, group: GroupId, state: Group) {
        if state.unacked == 0 && state.waiting == 0 && state.delayed == 0 {
            self.groups.remove(&group);
        }
    }

    /// Updates the indexes and counts for a group that was assigned to a consumer, or freed.
    pub(super) fn hand_over(&mut self, group: GroupId, before: Group, after: Group) {
        self.move_heads(group, before, after);
        let waiting = u64::from(after.waiting);
        if after.unacked > 0 {
            self.waiting_for_owner += waiting;
            if let Some(owner) = after.owner {
                *self.owned.entry(owner).or_default() += 1;
                self.all_owned += 1;
            }
        } else {
            self.waiting_for_owner -= waiting;
            if let Some(owner) = before.owner
                && let Some(count) = self.owned.get_mut(&owner)
            {
                *count -= 1;
                self.all_owned -= 1;
                if *count == 0 {
                    self.owned.remove(&owner);
                }
            }
        }
    }

    /// Updates the indexes for a group whose claim has changed.
    pub(super) fn move_heads(&mut self, group: GroupId, before: Group, after: Group) {
        if !self.lines.is_empty() {
            for head in self.heads(group) {
                self.remove_head(before, head);
                self.insert_head(after, head);
            }
        }
    }

    pub(super) fn insert_head(&mut self, group: Group, seq: Seq) {
        if self.entries.get(&seq).is_some_and(|entry| entry.state == State::Delayed) {
            return;
        }
        match group.claim() {
            Claim::Anybody => drop(self.free.insert(seq)),
            Claim::Only(consumer) => {
                self.reserved.insert((consumer, seq));
                if group.unacked == 0 && self.owed.last() != Some(&consumer) {
                    self.owed.push(consumer);
                }
            }
            Claim::Nobody => {}
        }
    }

    pub(super) fn remove_head(&mut self, group: Group, seq: Seq) {
        match group.claim() {
            Claim::Anybody => drop(self.free.remove(&seq)),
            Claim::Only(consumer) => drop(self.reserved.remove(&(consumer, seq))),
            Claim::Nobody => {}
        }
    }
}
