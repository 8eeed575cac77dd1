//! A replication group as Raft promises it, without votes: one log, and leaders that change at any moment.

use super::random::Random;

/// A log entry: the bytes of an entry, or the first entry of a term.
#[derive(Clone, Debug)]
pub(super) enum Entry<E> {
    /// A new leader leads when it has applied it.
    Begin { leader: usize, term: u32 },
    /// A change.
    Change(E),
}

/// The group's log.
#[derive(Debug)]
pub(super) struct Group<E> {
    committed: Vec<Entry<E>>,
    /// The leader's uncommitted proposals.
    proposed: Vec<E>,
    term: u32,
    leader: usize,
}

impl<E: Clone> Group<E> {
    /// An empty log, and the first leader.
    pub(super) fn new(leader: usize) -> Self {
        Self { committed: vec![Entry::Begin { leader, term: 1 }], proposed: Vec::new(), term: 1, leader }
    }

    /// The committed entries.
    pub(super) fn committed(&self) -> &[Entry<E>] {
        &self.committed
    }

    /// The node that was elected last.
    pub(super) fn leader(&self) -> usize {
        self.leader
    }

    /// Its term.
    pub(super) fn term(&self) -> u32 {
        self.term
    }

    /// Proposes a change. A deposed leader's proposals are never committed.
    pub(super) fn propose(&mut self, term: u32, change: E) {
        if term == self.term {
            self.proposed.push(change);
        }
    }

    /// How many entries there are when all that a leader has proposed is committed.
    pub(super) fn position(&self, term: u32) -> u64 {
        if term == self.term { (self.committed.len() + self.proposed.len()) as u64 } else { u64::MAX }
    }

    /// Commits some of the proposals.
    pub(super) fn commit(&mut self, random: &mut Random) {
        let count = random.below(self.proposed.len() + 1);
        self.committed.extend(self.proposed.drain(..count).map(Entry::Change));
    }

    /// Elects a leader, which commits some of its predecessor's proposals with its first entry; the rest are lost.
    pub(super) fn elect(&mut self, leader: usize, random: &mut Random) {
        self.commit(random);
        self.proposed.clear();
        self.term += 1;
        self.leader = leader;
        self.committed.push(Entry::Begin { leader, term: self.term });
    }
}
