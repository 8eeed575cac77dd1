//! Publisher confirms: the positions that publishes wait for, and the acks and nacks that are due.

use std::collections::{BTreeSet, VecDeque};

use posthouse_vhosts::connection::positions::Positions;

/// A confirm (ack or nack) for publishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The number of the publish, from 1.
    pub number: u64,
    /// Whether it also covers all earlier unconfirmed publishes.
    pub multiple: bool,
}

/// Publishes up to `through` wait for these positions.
#[derive(Clone, Copy, Debug)]
struct Pending {
    needs: Positions,
    through: u64,
}

/// The publishes of one client, or one channel, that are to be confirmed. They are numbered from 1.
#[derive(Debug, Default)]
pub struct Confirms {
    published: u64,
    noted: u64,
    confirmed: u64,
    /// Publishes above `confirmed` that were nacked.
    refused: BTreeSet<u64>,
    /// Everything up to here that is above `confirmed` is in `refused`.
    refused_through: u64,
    pending: VecDeque<Pending>,
    /// Publishes that were acked since [`Self::take_count`].
    count: u64,
}

impl Confirms {
    /// Counts a publish.
    #[inline]
    pub fn published(&mut self) {
        self.published += 1;
    }

    /// The number of the last publish.
    pub fn last_published(&self) -> u64 {
        self.published
    }

    /// Records that a full queue refused this publish. Returns the nack, which must be sent before others are confirmed
    /// together; none when the publish was answered before.
    pub fn refuse(&mut self, number: u64) -> Option<Answer> {
        if number <= self.confirmed || !self.refused.insert(number) {
            return None;
        }
        let answered = self.confirmed.max(self.refused_through);
        let multiple = number == answered + 1;
        if multiple {
            self.refused_through = number;
        }
        Some(Answer { number, multiple })
    }

    /// Retracts the last publish, which failed with an error and gets no confirm.
    pub fn retract(&mut self) {
        self.published -= 1;
    }

    /// Records that the publishes of an enqueued batch wait for `needs`.
    /// Returns their number.
    pub fn note_batch(&mut self, needs: Positions) -> u64 {
        let publishes = self.published - self.noted;
        if publishes == 0 {
            return 0;
        }
        self.noted = self.published;
        match self.pending.back_mut() {
            Some(last) if last.needs == needs => last.through = self.published,
            _ => self.pending.push_back(Pending { needs, through: self.published }),
        }
        publishes
    }

    /// Returns one ack for all publishes whose positions have been passed.
    pub fn confirm(&mut self, passed: Positions) -> Option<Answer> {
        let mut through = self.confirmed;
        while let Some(first) = self.pending.front().filter(|p| p.needs.passed_by(passed)) {
            through = first.through;
            self.pending.pop_front();
        }
        if through == self.confirmed {
            return None;
        }
        let (confirmed, last) = match self.refused.is_empty() {
            true => (through - self.confirmed, Some(through)),
            false => self.take_refused(through),
        };
        self.confirmed = through;
        self.count += confirmed;
        last.map(|number| Answer { number, multiple: confirmed > 1 })
    }

    /// Forgets the refused publishes up to `through`. Returns how many others are unconfirmed, and the last of them: an
    /// ack must not have a number that the client has an answer for.
    #[cold]
    fn take_refused(&mut self, through: u64) -> (u64, Option<u64>) {
        let later = self.refused.split_off(&(through + 1));
        let refused = std::mem::replace(&mut self.refused, later);
        let last = (self.confirmed + 1..=through).rev().find(|number| !refused.contains(number));
        (through - self.confirmed - refused.len() as u64, last)
    }

    /// Returns the number of publishes confirmed since the last call.
    pub fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.count)
    }

    /// Returns the number of publishes that are not confirmed yet.
    pub fn unconfirmed(&self) -> u64 {
        self.published - self.confirmed
    }

    /// Returns the positions that the oldest unconfirmed publish waits for.
    pub fn waits_for(&self) -> Option<Positions> {
        self.pending.front().map(|pending| pending.needs)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::ids::Lsn;

    use super::*;

    fn at(lsn: Lsn) -> Positions {
        Positions { lsn, ..Positions::default() }
    }

    fn confirmed(confirms: &mut Confirms, lsn: Lsn) -> Option<(u64, bool)> {
        confirms.confirm(at(lsn)).map(|Answer { number, multiple }| (number, multiple))
    }

    #[test]
    fn one_cumulative_answer_per_sync() {
        let mut confirms = Confirms::default();
        for lsn in [10, 20, 30] {
            confirms.published();
            confirms.published();
            confirms.note_batch(at(lsn));
        }
        assert_eq!(confirmed(&mut confirms, 9), None);
        assert_eq!(confirmed(&mut confirms, 25), Some((4, true)));
        assert_eq!(confirmed(&mut confirms, 25), None);
        assert_eq!(confirmed(&mut confirms, 30), Some((6, true)));
    }

    #[test]
    fn a_single_publish_is_confirmed_singly() {
        let mut confirms = Confirms::default();
        confirms.published();
        confirms.note_batch(at(0));
        assert_eq!(confirmed(&mut confirms, 0), Some((1, false)));
    }

    #[test]
    fn refused_publishes_are_not_confirmed() {
        let mut confirms = Confirms::default();
        for _ in 0..5 {
            confirms.published();
        }
        let refused = [2, 4, 5, 5].map(|number| confirms.refuse(number));
        let alone = |number| Some(Answer { number, multiple: false });
        assert_eq!(refused, [alone(2), alone(4), alone(5), None]);
        confirms.note_batch(at(10));
        assert_eq!(confirmed(&mut confirms, 10), Some((3, true)));
        confirms.published();
        assert_eq!(confirms.refuse(6), Some(Answer { number: 6, multiple: true }));
        confirms.note_batch(at(20));
        assert_eq!(confirmed(&mut confirms, 20), None);
        confirms.published();
        confirms.note_batch(at(30));
        assert_eq!(confirmed(&mut confirms, 30), Some((7, false)));
    }

    #[test]
    fn empty_batch_has_no_pending_confirm() {
        let mut confirms = Confirms::default();
        confirms.note_batch(at(7));
        assert_eq!(confirms.waits_for(), None);
    }
}
