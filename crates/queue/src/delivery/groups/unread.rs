//! Messages that the cursor passed before their delivery time, and that are ready: whose group is not known yet.

use posthouse_model::ids::Seq;

use crate::delivery::groups::Groups;

impl Groups {
    /// Adds ready messages that the cursor has passed and no consumer has examined.
    pub(crate) fn enter_unread(&mut self, first: Seq, last: Seq) {
        self.unread.insert(first, last);
    }

    /// Returns the first unexamined message in `first..=last`.
    pub(crate) fn next_unread(&self, first: Seq, last: Seq) -> Option<Seq> {
        self.unread.within(first, last).next().map(|(seq, _)| seq)
    }

    /// Sets a message without a group aside for an eligible consumer.
    pub(crate) fn set_aside(&mut self, seq: Seq) {
        self.loose.insert(seq, seq);
    }

    /// Marks a message as examined.
    pub(crate) fn was_read(&mut self, seq: Seq) {
        self.unread.take_within(seq, seq);
    }
}
