//! Limits the work of comparing a message with selectors.
//!
//! A selector has some thousand names, patterns and literals at most, a message some ten thousand headers and a text of
//! a hundred thousand bytes: comparing every one with every other takes a tenth of a second, and an exchange may have
//! any number of selectors. So the steps are counted, roughly, and limited.

use std::cell::Cell;

/// Steps that are left: looking at one header, one literal, one operation, or comparing one character with a pattern.
#[derive(Debug)]
pub struct Steps(Cell<Option<usize>>);

impl Steps {
    /// The limit for one message and one selector: a few milliseconds.
    pub const OF_A_SELECTOR: usize = 500_000;
    /// The limit for one message and all selectors on its route: some tens of milliseconds.
    pub const OF_A_MESSAGE: usize = 10_000_000;

    /// A number of steps.
    pub fn new(left: usize) -> Self {
        Self(Cell::new(Some(left)))
    }

    /// Returns whether there are any.
    pub fn are_left(&self) -> bool {
        self.left() > 0
    }

    /// Returns whether more were asked for than there were.
    pub(super) fn are_used_up(&self) -> bool {
        self.0.get().is_none()
    }

    /// Uses some steps; false when fewer are left, and then none is left.
    pub(super) fn take(&self, count: usize) -> bool {
        self.0.set(self.0.get().and_then(|left| left.checked_sub(count)));
        !self.are_used_up()
    }

    /// Returns how many there are.
    pub fn left(&self) -> usize {
        self.0.get().unwrap_or(0)
    }

    /// Splits off at most this number, to be used separately.
    pub(super) fn share(&self, most: usize) -> Self {
        let share = self.left().min(most);
        self.take(share);
        Self::new(share)
    }

    /// Adds the unused steps of a share.
    pub(super) fn requeue(&self, share: Self) {
        self.0.set(self.0.get().map(|left| left + share.left()));
    }
}

impl Default for Steps {
    fn default() -> Self {
        Self::new(Self::OF_A_MESSAGE)
    }
}
