//! Wakes consumers for which there are messages.

use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the number of messages that any consumer may take, which decides how many are woken.
    pub(crate) fn open(&self) -> u64 {
        self.ready().saturating_sub(self.common.groups.as_ref().map_or(0, |groups| groups.closed()))
    }

    /// Wakes consumers for the ready messages.
    pub fn wake(&mut self, wakes: &mut Vec<W>) {
        self.unpin_inactive();
        self.wake_owed(wakes);
        if self.common.searches.is_some() {
            self.wake_searches(wakes);
        }
        let open = self.open();
        match open {
            0 => {}
            // The owners of groups decide who gets a message, so no share can be promised.
            _ if self.has_groups() => self.consumers.wake(open, wakes),
            _ => self.consumers.deal(open, wakes),
        }
    }

    /// Does the same, and also wakes every owner of a group with waiting messages.
    pub(crate) fn wake_all_waited_for(&mut self, wakes: &mut Vec<W>) {
        let waited_for = self.common.groups.as_ref().map(|groups| groups.waited_for()).unwrap_or_default();
        for consumer in waited_for {
            self.consumers.wake_one(consumer, wakes);
        }
        self.wake(wakes);
    }

    /// Returns whether messages have become free since the last call, and no consumer was woken for them.
    pub(crate) fn take_freed(&mut self) -> bool {
        self.common.groups.as_mut().is_some_and(|groups| groups.take_freed())
    }

    /// Wakes consumers after messages were settled, removed or became due: the successor of a yielding active consumer,
    /// consumers that may take freed groups, or any consumer.
    pub fn wake_after_settling(&mut self, wakes: &mut Vec<W>) {
        let yielded =
            self.consumers.single.as_mut().is_some_and(|single| std::mem::take(&mut single.unwoken));
        if std::mem::take(&mut self.common.freed) | self.take_freed() || yielded {
            self.wake(wakes);
        }
    }

    fn wake_owed(&mut self, wakes: &mut Vec<W>) {
        let owed = self.common.groups.as_mut().map(|groups| groups.take_owed()).unwrap_or_default();
        for consumer in owed {
            self.consumers.wake_one(consumer, wakes);
        }
    }

    /// Wakes the owners of the messages that the taker passed over, and one consumer for the groups it left free.
    pub(crate) fn wake_others_of_groups(&mut self, sharers: usize, wakes: &mut Vec<W>) {
        self.wake_owed(wakes);
        if let Some(groups) = self.common.groups.as_ref().filter(|groups| groups.left_to_others()) {
            self.consumers.wake_any(|consumer| groups.has_capacity(consumer, sharers), wakes);
        }
    }
}
