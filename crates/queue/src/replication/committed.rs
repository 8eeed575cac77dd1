//! Applies committed records to a replica of a queue, by the rules of `durable::apply`.
//!
//! Messages enter a leader and a follower alike. Every other change has counted for the leader since it proposed it, so
//! the leader only marks it as committed.

use posthouse_model::ids::{Lsn, Seq, backlog_of, first_of_backlog};
use posthouse_model::queue_record::{Payload, QueueRecord};

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::chunks::Persistence;
use crate::durable::apply::{Holder, Retries, apply};
use crate::notes::name_of_publisher;
use crate::queue::Queue;
use crate::replication::proposals::Fate;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Makes a change that is committed; its record is at `lsn` in the log. It was proposed here, unless another
    /// replica [leads](Self::is_following).
    pub fn apply(&mut self, record: QueueRecord<'_>, lsn: Lsn, wakes: &mut Vec<W>) {
        apply(&mut Replica { queue: self, lsn, wakes }, record);
    }
}

/// A queue while it applies the record at `lsn`.
struct Replica<'a, L, W> {
    queue: &'a mut Queue<L, W>,
    lsn: Lsn,
    wakes: &'a mut Vec<W>,
}

impl<L: Copy, W: Clone> Holder for Replica<'_, L, W> {
    fn entered_below(&self, first: Seq) -> Seq {
        let unused = first_of_backlog(backlog_of(first));
        let next_seq = self.queue.backlog_with(first).map_or(unused, Backlog::next_seq);
        debug_assert!(
            next_seq == first || next_seq < first && self.queue.is_following(),
            "messages enter in the order of their numbers"
        );
        next_seq
    }

    fn add(&mut self, first: Seq, count: u32, messages: Payload<'_>) {
        if self.entered_below(first) < first {
            self.queue.make_backlog(backlog_of(first));
            self.queue.in_backlog(backlog_of(first), |backlog, _| {
                backlog.close_tail();
                backlog.next_seq = first;
            });
        }
        if count == 0 {
            return;
        }
        let (queue, lsn, last) = (&mut *self.queue, self.lsn, first + Seq::from(count) - 1);
        // A follower has no proposals.
        let proposals = queue.common.proposals.as_mut();
        let batch = proposals.and_then(|proposals| proposals.take_entering(first)).unwrap_or_default();
        queue.end_reservation(batch.reserved);
        queue.make_backlog(backlog_of(first));
        queue.in_backlog(backlog_of(first), |backlog, common| {
            let persistence = Persistence::Persistent;
            match messages {
                Payload::Shared(chunk) => backlog.push_shared(chunk, persistence, lsn, common),
                Payload::Copy(records) => backlog.push_copied((records, count), persistence, lsn, common),
            };
            match batch.fate {
                Fate::Ready => {}
                // Their removal was proposed before.
                Fate::Purged => backlog.remove_present(first, last, common),
                Fate::Excess => backlog.remove_excess(first, count, common),
            }
        });
        queue.wake(self.wakes);
        queue.enforce_limits();
        if batch.failures > 0 {
            queue.inherit_failures(first, last, batch.failures);
        }
    }

    fn remove(&mut self, first: Seq, last: Seq) {
        let is_following = self.queue.is_following();
        self.queue.in_backlog(backlog_of(first), |backlog, common| match is_following {
            true => backlog.remove_present(first, last, common),
            false => backlog.complete_removal(first, last, common),
        });
    }

    fn set_note(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !self.queue.is_following() {
            self.queue.note_committed(key);
        } else if let Some(value) = value {
            // A replica evicts its oldest values by itself; it forgets an amendment with its message.
            self.queue.follow_note(key, value);
        } else if let Some((producers, name)) = self.queue.producers.as_mut().zip(name_of_publisher(key)) {
            producers.forget(name);
        }
    }

    fn retries(&mut self) -> Option<&mut Retries> {
        self.queue.following.as_mut().map(|following| &mut following.retries)
    }

    fn present(&self, first: Seq, last: Seq) -> Vec<(Seq, Seq)> {
        self.queue.backlog_with(first).map(|backlog| backlog.present(first, last)).unwrap_or_default()
    }
}

impl<L: Copy> Backlog<L> {
    /// Removes the messages in `first..=last` that are present, all of which are ready or delayed.
    pub(super) fn remove_present(&mut self, first: Seq, last: Seq, common: &mut Common<L>) {
        self.close_tail();
        for (first, last) in self.present(first, last) {
            self.uncount(first, last);
            self.remove(first, last, common);
        }
    }

    /// Removes `first..=last` for good, whose removal was proposed.
    pub(super) fn complete_removal(&mut self, first: Seq, last: Seq, common: &mut Common<L>) {
        if let Some(proposals) = &mut common.proposals {
            proposals.forget_removed(first, last);
        }
        self.chunks.settle_moving(first, last, &mut common.released);
    }
}
