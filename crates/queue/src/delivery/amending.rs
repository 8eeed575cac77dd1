//! Amends a queue's messages, and applies their [amendments](super::amendments) to deliveries.

use std::sync::Arc;

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::headers::amendment::Amendment;

use crate::backlog::common::Common;
use crate::chunks::Persistence;
use crate::delivery::run::Run;
use crate::notes::{self, Note};
use crate::queue::Queue;

impl<L> Common<L> {
    /// Forgets the amendments of `first..=last`, which were removed.
    #[inline]
    pub(crate) fn forget_amendments(&mut self, first: Seq, last: Seq) {
        if let Some(amendments) = &mut self.amendments {
            amendments.forget(first, last);
        }
    }

    /// Returns the amendment of `first`, and the last number, `last` at most, up to which the same is true.
    #[inline]
    pub(crate) fn amendment_at(&self, first: Seq, last: Seq) -> (Option<&Amendment>, Seq) {
        match self.amendments.as_ref().and_then(|all| all.by_message.range(first..=last).next()) {
            None => (None, last),
            Some((&seq, amendment)) if seq == first => (Some(amendment), first),
            Some((&seq, _)) => (None, seq - 1),
        }
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Amends `first..=last`, which are delivered and of one priority, as far as the queue has room for that.
    pub fn amend(&mut self, first: Seq, last: Seq, amendment: &Amendment) {
        let backlog = self.backlog_with(first).filter(|_| !self.is_following());
        let present = backlog.map(|backlog| backlog.present(first, last)).unwrap_or_default();
        for seq in present.into_iter().flat_map(|(first, last)| first..=last) {
            if !self.common.amendments.get_or_insert_default().add(seq, amendment) {
                return;
            }
        }
    }

    /// Returns whether all of `first..=last`, which are of one priority, survive a restart.
    pub fn are_persistent(&self, first: Seq, last: Seq) -> bool {
        self.backlog_with(first).is_some_and(|backlog| {
            let chunks = (backlog.chunks.index_at_or_after(first)..).map_while(|at| backlog.chunks.get(at));
            chunks
                .take_while(|held| held.first_seq <= last)
                .all(|held| held.persistence == Persistence::Persistent)
        })
    }

    /// Returns whether it has amendments, or changes of them to be logged.
    #[inline]
    pub fn has_amendments(&self) -> bool {
        self.common.amendments.is_some()
    }

    /// Returns the notes to be logged for the amendments that have changed since the last call.
    pub fn take_amendment_notes(&mut self) -> Vec<Note> {
        let notes = self.common.amendments.as_mut().map(|all| std::mem::take(&mut all.unlogged));
        self.common.amendments.take_if(|all| all.by_message.is_empty());
        notes.filter(|_| !self.is_following()).unwrap_or_default()
    }

    /// Makes the runs from `from` on, which were just taken, what a consumer gets: amended, and with the attempts that
    /// the queue reports.
    #[inline]
    pub fn prepare(&self, runs: &mut Vec<Run>, from: usize) {
        for run in runs[from..].iter_mut().filter(|run| run.attempts.failed > 0) {
            if self.settings().delivery_limit().is_none() {
                run.attempts = run.attempts.unreported();
            }
        }
        if self.has_amendments() {
            runs.split_off(from).into_iter().for_each(|run| self.split_amended(run, runs));
        }
    }

    /// Appends a run, in which each amended message becomes a run with a chunk of its own.
    #[cold]
    fn split_amended(&self, mut rest: Run, runs: &mut Vec<Run>) {
        while rest.count > 0 {
            let (amendment, last) = self.common.amendment_at(rest.first_seq, rest.last_seq());
            let part = Run { count: (last - rest.first_seq + 1) as u32, ..rest.clone() };
            (rest.first_seq, rest.count) = (last + 1, rest.count - part.count);
            rest.offset += part.bytes() as u32;
            runs.push(match amendment.and_then(|it| it.apply(&part.chunk.record_at(part.offset)?)) {
                Some(copy) => Run { chunk: Arc::new(copy), offset: 0, ..part },
                None => part,
            });
        }
    }

    /// Takes over a note if it is an amendment, and returns that. The messages must have been restored.
    pub(crate) fn restore_amendment(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Some((seq, amendment)) = notes::amended_message(key).zip(Amendment::new(value)) else {
            return false;
        };
        if self.backlog_with(seq).is_some_and(|backlog| !backlog.present(seq, seq).is_empty()) {
            self.common.amendments.get_or_insert_default().insert(seq, amendment);
        }
        true
    }

    /// Delays the restored messages whose amendments ask for that. With message groups, see [`Self::restore_delays`].
    pub(crate) fn restore_amended_delays(&mut self, now_ms: u64) {
        let amendments = self.common.amendments.iter().filter(|_| self.common.groups.is_none());
        let delays: Vec<_> =
            amendments.flat_map(|all| all.delays()).filter(|it| it.due_ms > now_ms).collect();
        for delay in delays {
            self.in_backlog(backlog_of(delay.first), |backlog, common| {
                backlog.restore_delays(&[delay], (now_ms, u64::MAX), common);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_model::message::props::{HeaderView, Properties};

    use super::*;
    use crate::delivery::amendments::{QUEUE_BYTES_MAX, bytes_of};
    use crate::delivery::run::Limits;

    /// A queue whose messages are all delivered, with their runs.
    fn delivered(count: u32) -> (Queue<u32, u32>, Vec<Run>) {
        let (mut queue, mut records, mut header, mut runs) =
            (Queue::default(), ChunkBuilder::default(), vec![], vec![]);
        Properties::default().encode(1, &mut header);
        (0..count).for_each(|n| records.push(0, 0, b"\0\x01q", &header, &[n as u8]));
        queue.push_copied(0, records.bytes(), count, Persistence::Persistent, 0, &mut Vec::new());
        queue.take_any(Limits { messages: count, bytes: usize::MAX }, false, &mut runs);
        (queue, runs)
    }

    #[test]
    fn only_amended_messages_of_a_run_change_and_their_removal_deletes_their_notes() {
        let (mut queue, mut runs) = delivered(5);
        queue.amend(2, 2, &Amendment::new(b"\x01aV").unwrap());
        queue.prepare(&mut runs, 0);
        let seen = runs.iter().flat_map(Run::records).map(|(seq, record)| {
            (seq, record.body()[0], HeaderView::parse(record.header()).unwrap().headers().is_some())
        });
        assert_eq!(Vec::from_iter(seen), [0, 1, 2, 3, 4].map(|n| (Seq::from(n), n, n == 2)));
        assert_eq!(queue.take_amendment_notes(), queue.notes(0, 0));
        queue.settle(0, 4);
        assert_eq!(queue.take_amendment_notes(), [Note::amendment(2, &[])]);
        assert!(queue.restore_amendment(&Note::amendment(2, &[]).key, b"\x01aV") && !queue.has_amendments());
    }

    #[test]
    fn queue_takes_no_more_amendments_than_it_has_room_for() {
        let (mut queue, _) = delivered(2000);
        let amendment = Amendment::new(&[&b"\x01aS\0\0\x3f\0"[..], &[0; 0x3f00]].concat()).unwrap();
        queue.amend(0, 1999, &amendment);
        assert_eq!(queue.take_amendment_notes().len(), QUEUE_BYTES_MAX / bytes_of(&amendment));
    }
}
