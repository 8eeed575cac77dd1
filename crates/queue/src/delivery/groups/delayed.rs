//! Delayed retries in message groups. They keep their position and block the later messages of their group.

use posthouse_model::ids::Seq;

use crate::delivery::groups::{Entry, Groups, State};

impl Groups {
    /// Marks delivered messages as requeued with a delay. Messages without a group need no tracking.
    pub(crate) fn delay(&mut self, first: Seq, last: Seq) {
        let known: Vec<(Seq, Entry)> = self.entries.range(first..=last).map(|(&s, &e)| (s, e)).collect();
        for (seq, entry) in known {
            self.entries.insert(seq, Entry { bytes: 0, state: State::Delayed, ..entry });
            let state = self.groups.entry(entry.group).or_default();
            state.delayed += 1;
            let state = *state;
            self.join_line(entry.group, state, seq);
            self.uncount_unacked(entry.group);
        }
    }

    /// Ends the delay of messages.
    pub(crate) fn end_delay(&mut self, first: Seq, last: Seq) {
        self.return_each(first, last, |groups, seq, entry| {
            groups.leave_line(entry, seq);
            groups.entries.insert(seq, Entry { state: State::Returned, ..entry });
            groups.wait(entry.group, seq);
        });
    }
}
