//! What a group has committed, as seen from outside all nodes. Checks Raft's promises as replicas act on them.

use std::collections::BTreeMap;

use super::change::{Change, Fact};
use super::replica::Replica;

#[derive(Default)]
pub(super) struct History {
    proposals: Vec<Change>,
    /// The numbers of the committed ones, in order.
    committed: Vec<usize>,
    /// The state after them.
    expected: Replica,
    /// The node that has led in each term.
    leaders: BTreeMap<u32, u64>,
    /// Snapshots that were installed, and replicas that were discarded.
    pub(super) copies: u64,
    pub(super) discards: u64,
    /// Snapshots that were offered, and their messages that did not have to be sent.
    pub(super) offers: u64,
    pub(super) reused: u64,
}

impl History {
    /// Completes a leader's change, which is to follow `before` others. Returns its facts.
    pub(super) fn propose(&mut self, mut change: Change, before: u64, padding: usize) -> Vec<Fact> {
        change.facts.push(Fact::Entry {
            position: before + 1,
            proposal: self.proposals.len() as u64,
            padding,
        });
        self.proposals.push(change.clone());
        change.facts
    }

    /// Checks that all replicas apply the same changes in the same order, each after the state it was decided in.
    pub(super) fn note_applied(&mut self, facts: &[Fact]) {
        let Some(&Fact::Entry { position, proposal, .. }) = facts.last() else { panic!("{facts:?}") };
        if position == self.len() + 1 {
            self.committed.push(proposal as usize);
            self.expected.apply(facts);
        }
        let committed = self.committed.get(position as usize - 1);
        assert_eq!(committed, Some(&(proposal as usize)), "the proposal at position {position}");
    }

    /// Takes in the committed changes that a recovery has applied before any running replica has, and checks that the
    /// recovered replica has all of them. Each is taken to be the newest proposal for its position.
    pub(super) fn note_recovered(&mut self, replica: &Replica) {
        let position_of = |facts: &[Fact]| match facts.last() {
            Some(&Fact::Entry { position, .. }) => position,
            other => panic!("{other:?}"),
        };
        let unseen = self.len() + 1..=position_of(&replica.facts());
        for position in unseen.clone() {
            let change = self.proposals.iter().rfind(|change| position_of(&change.facts) == position);
            self.note_applied(&change.unwrap().facts.clone());
        }
        if !unseen.is_empty() {
            self.check(replica);
        }
    }

    /// Checks that an installed snapshot has only messages that were committed under their numbers.
    pub(super) fn note_copy(&mut self, facts: &[Fact]) {
        self.copies += 1;
        for message in facts.iter().filter(|fact| matches!(fact, Fact::Entered(..))) {
            assert!(
                self.committed().any(|change| change.facts.contains(message)),
                "{message:?} in a snapshot"
            );
        }
    }

    /// Checks that a term has one leader, and that the newest leader has all that was ever committed.
    pub(super) fn note_leader(&mut self, term: u32, node: u64, replica: &Replica) {
        assert_eq!(*self.leaders.entry(term).or_insert(node), node, "the leader of term {term}");
        if self.newest_term() == term {
            self.check(replica);
        }
    }

    /// Checks that a replica has the state after all committed changes.
    pub(super) fn check(&self, replica: &Replica) {
        assert_eq!(replica.facts(), self.expected.facts(), "the state of a replica");
    }

    pub(super) fn committed(&self) -> impl Iterator<Item = &Change> {
        self.committed.iter().map(|proposal| &self.proposals[*proposal])
    }

    pub(super) fn len(&self) -> u64 {
        self.committed.len() as u64
    }

    /// The term of the newest leader so far, or 0.
    pub(super) fn newest_term(&self) -> u32 {
        self.leaders.keys().next_back().copied().unwrap_or(0)
    }

    pub(super) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }
}
