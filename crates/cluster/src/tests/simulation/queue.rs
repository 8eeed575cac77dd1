//! A queue as its group replicates it, and as its leader sees it: the simplest that can be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::queue_record::attempts::Attempts;
use posthouse_queue::delivery::run::{Limits, Run};

use super::publishing::Message;

#[derive(Clone, Default, Debug)]
pub(super) struct Queue {
    /// Messages that have entered and are not removed, and when: the same on all replicas.
    pub(super) messages: BTreeMap<Seq, (Message, i64)>,
    pub(super) next_seq: Seq,
    /// Leader-only state: the number of the next message that is proposed;
    promised: Seq,
    /// messages that are delivered, or about to be removed;
    busy: BTreeSet<Seq>,
    /// to be removed;
    to_remove: BTreeSet<Seq>,
    /// returned;
    returned: BTreeSet<Seq>,
    /// and those that earlier leaders may have delivered.
    redelivered_below: Seq,
}

impl Queue {
    /// Returns the number of a message that is about to be proposed.
    pub(super) fn promise(&mut self) -> Seq {
        self.promised += 1;
        self.promised - 1
    }

    pub(super) fn remove(&mut self, seq: Seq) {
        self.messages.remove(&seq);
        self.busy.remove(&seq);
        self.to_remove.remove(&seq);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn lead(&mut self) {
        (self.promised, self.redelivered_below) = (self.next_seq, self.next_seq);
        self.busy.clear();
        self.to_remove.clear();
        self.returned.clear();
    }

    /// Delivers messages, one in a run.
    pub(super) fn take(&mut self, limits: Limits) -> Vec<Run> {
        let ready: Vec<Seq> = self.messages.keys().copied().filter(|seq| !self.busy.contains(seq)).collect();
        let taken = ready.into_iter().take(limits.messages as usize);
        let runs = taken.map(|seq| {
            self.busy.insert(seq);
            let mut chunk = ChunkBuilder::default();
            chunk.push(0, 0, b"\0\x01q", b"h", &self.messages[&seq].0.bytes());
            let redelivered = seq < self.redelivered_below || self.returned.contains(&seq);
            let chunk = Arc::new(chunk.finish());
            Run { chunk, first_seq: seq, offset: 0, count: 1, redelivered, attempts: Attempts::default() }
        });
        runs.collect()
    }

    /// Returns the ready messages that have entered before this time. They are to be removed.
    pub(super) fn expire(&mut self, before: i64) -> Vec<Seq> {
        let entered = self.messages.iter().filter(|(_, (_, at))| *at < before).map(|(seq, _)| *seq);
        let expired: Vec<Seq> = entered.filter(|seq| !self.busy.contains(seq)).collect();
        self.busy.extend(&expired);
        self.to_remove.extend(&expired);
        expired
    }

    /// Marks a ready message as unacknowledged.
    pub(super) fn claim(&mut self, seq: Seq) -> bool {
        self.messages.contains_key(&seq) && self.busy.insert(seq)
    }

    pub(super) fn requeue(&mut self, seq: Seq) {
        assert!(!self.to_remove.contains(&seq) && self.busy.remove(&seq), "{seq} was not delivered");
        self.returned.insert(seq);
    }

    /// Marks a delivered message for removal.
    pub(super) fn settle(&mut self, seq: Seq) {
        assert!(self.busy.contains(&seq) && self.to_remove.insert(seq), "{seq} was not delivered");
    }
}
