//! Deliveries that a commit has taken from their holder. They stay unacknowledged until it is decided,
//! whatever becomes of the holder.
//!
//! A queue relies on exactly one settlement of each delivery. The holder still sends one, which is therefore dropped.

use std::borrow::Cow;

use posthouse_model::ids::Seq;
use posthouse_queue::chunks::ranges::SeqRanges;
use posthouse_queue::machine::Machine;

/// The seized deliveries of a queue.
#[derive(Debug, Default)]
pub struct Seized(Option<Box<Sets>>);

#[derive(Debug, Default)]
struct Sets {
    /// Those of commits that are not decided.
    undecided: SeqRanges,
    /// Those whose holders have yet to settle them. They may be removed already.
    held: SeqRanges,
}

type Ranges = [(Seq, Seq)];

/// Why deliveries cannot be seized.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Another commit has some of them.
    Undecided,
    /// Some were requeued or removed.
    Gone,
}

impl Seized {
    /// Seizes deliveries of the queue, all or none. Returns those of them that survive a restart.
    pub fn seize<L: Copy, W: Clone>(
        &mut self,
        machine: &mut Machine<L, W>,
        ranges: &Ranges,
    ) -> Result<Vec<(Seq, Seq)>, Obstacle> {
        let is_taken = |sets: &Sets| ranges.iter().any(|&(first, last)| sets.undecided.touches(first, last));
        if self.0.as_deref().is_some_and(is_taken) {
            return Err(Obstacle::Undecided);
        }
        let (queue, mut persistent) = (machine.queue().ok_or(Obstacle::Gone)?, Vec::new());
        if !ranges.iter().all(|&(first, last)| queue.are_unacked(first, last, &mut persistent)) {
            return Err(Obstacle::Gone);
        }
        self.seize_again(ranges);
        self.change(|sets| ranges.iter().for_each(|&(first, last)| sets.held.insert(first, last)));
        Ok(persistent)
    }

    /// Seizes messages that were marked as delivered after a restart, and have no holder.
    pub fn seize_again(&mut self, ranges: &Ranges) {
        self.change(|sets| ranges.iter().for_each(|&(first, last)| sets.undecided.insert(first, last)));
    }

    /// Notes that the commit of these deliveries takes effect. The caller settles them.
    pub fn keep(&mut self, ranges: &Ranges) {
        self.change(|sets| {
            ranges.iter().for_each(|&(first, last)| _ = sets.undecided.take_within(first, last))
        });
    }

    /// Gives deliveries back to their holders. Returns those that have none any more, which the caller requeues.
    pub fn give_back(&mut self, ranges: &Ranges) -> Vec<(Seq, Seq)> {
        self.change(|sets| {
            let undecided = ranges.iter().flat_map(|&(first, last)| sets.undecided.within(first, last));
            let undecided: Vec<_> = undecided.collect();
            undecided.iter().for_each(|&(first, last)| _ = sets.undecided.take_within(first, last));
            sets.without_held(&undecided)
        })
    }

    /// Whether a commit has taken some of these deliveries from their holder.
    pub fn has_any(&self, ranges: &Ranges) -> bool {
        self.0.as_ref().is_some_and(|sets| ranges.iter().any(|&(first, last)| sets.held.touches(first, last)))
    }

    /// Notes that a holder settles deliveries. Returns those that are still its own.
    #[inline]
    pub(crate) fn give_up<'a>(&mut self, ranges: &'a Ranges) -> Cow<'a, Ranges> {
        match self.0 {
            None => ranges.into(),
            Some(_) => self.change(|sets| sets.without_held(ranges)).into(),
        }
    }

    #[cold]
    fn change<T>(&mut self, change: impl FnOnce(&mut Sets) -> T) -> T {
        let result = change(self.0.get_or_insert_default());
        self.0.take_if(|sets| sets.undecided.is_empty() && sets.held.is_empty());
        result
    }
}

impl Sets {
    /// Takes these ranges out of the held ones. Returns the parts that were not held.
    fn without_held(&mut self, ranges: &Ranges) -> Vec<(Seq, Seq)> {
        let mut rest = Vec::new();
        for &(first, last) in ranges {
            let mut next = first;
            for (from, to) in self.held.within(first, last) {
                rest.extend((next < from).then(|| (next, from - 1)));
                next = to + 1;
            }
            rest.extend((next <= last).then_some((next, last)));
            self.held.take_within(first, last);
        }
        rest
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_queue::chunks::Persistence;
    use posthouse_queue::delivery::run::Limits;

    use super::*;
    use crate::queue::handle::testing;

    #[test]
    fn each_delivery_is_settled_by_its_holder_or_by_a_commit() {
        let (queue, mut records) = (testing::queue(), ChunkBuilder::default());
        let state = &mut *queue.lock();
        (0..10).for_each(|_| records.push(0, 0, b"\0\x01q", b"", b"x"));
        state.machine.push_copied(0, records.bytes(), 10, Persistence::Transient, 0, &mut Vec::new());
        let eight = Limits { messages: 8, bytes: usize::MAX };
        state.machine.queue().unwrap().take_any(eight, false, &mut Vec::new());

        assert_eq!(state.seized.seize(&mut state.machine, &[(0, 1), (7, 8)]), Err(Obstacle::Gone));
        assert_eq!(state.seized.seize(&mut state.machine, &[(1, 4)]), Ok(vec![]));
        assert_eq!(state.seized.seize(&mut state.machine, &[(4, 5)]), Err(Obstacle::Undecided));
        assert_eq!(*state.seized.give_up(&[(0, 2), (6, 6)]), [(0, 0), (6, 6)]);
        assert_eq!(state.seized.give_back(&[(1, 4)]), [(1, 2)]);
        assert!(state.seized.0.is_none());

        assert_eq!(state.seized.seize(&mut state.machine, &[(3, 4)]), Ok(vec![]));
        state.seized.keep(&[(3, 4)]);
        assert_eq!(*state.seized.give_up(&[(3, 5)]), [(5, 5)]);
        assert!(state.seized.0.is_none());
    }
}
