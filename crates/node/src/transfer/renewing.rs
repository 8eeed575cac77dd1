//! Recurring messages: while a copy enters its queues, the message itself moves on to its next time in the schedule.
//!
//! Where one log has both steps, a crash leaves both or neither. Otherwise they are [one commit](super::joint).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use posthouse_model::fail_points;
use posthouse_model::ids::{Seq, backlog_of, join};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_vhosts::replication::recorder::Recorder;

use super::group::{GROUP_BYTES_MAX, Group, count};
use super::{Done, Mode, Transfer};

/// A recurring message as it waits for its next time.
#[derive(Debug)]
pub(super) struct Renewal {
    /// Its slot of the schedule.
    pub(super) slot: u8,
    /// Its record.
    pub(super) record: ChunkBuilder,
}

impl Transfer<'_> {
    /// Lets a message that is about to be added return to its source if it leaves.
    pub(super) fn renew(&mut self, seq: Seq, renewal: Renewal) {
        self.renewals.insert(seq, renewal);
    }

    /// Keeps claimed messages in the count of their schedule. The source is locked.
    pub(super) fn expect_back(&self, messages: u64) {
        if let Some(returning) = self.returning {
            returning.fetch_add(messages, Ordering::Relaxed);
        }
    }

    /// Returns the moves of the claimed messages that recur, also of those whose copies an exchange has dropped.
    pub(super) fn take_renewals(&mut self, entering: &[Group]) -> Vec<Group> {
        if self.renewals.is_empty() {
            return Vec::new();
        }
        let dropped = std::mem::take(&mut self.dropped);
        let copied = entering.iter().filter(|group| group.is_renewed).map(|group| &group.ranges);
        let (mut open, mut closed) = (BTreeMap::new(), Vec::new());
        for ranges in copied.chain([&dropped]) {
            for seq in ranges.iter().flat_map(|&(first, last)| first..=last) {
                let Some(Renewal { slot, record }) = self.renewals.remove(&seq) else {
                    join(&mut self.dropped, seq, seq);
                    continue;
                };
                let from_backlog = backlog_of(seq);
                let group = open.entry((from_backlog, slot)).or_insert_with(|| {
                    let targets = [(self.source.clone(), slot)].into();
                    Group { from_backlog, targets, persistent: true, ..Group::default() }
                });
                group.push(seq, record.bytes());
                if group.builder.bytes().len() >= GROUP_BYTES_MAX {
                    closed.extend(open.remove(&(from_backlog, slot)));
                }
            }
        }
        closed.extend(open.into_values());
        fail_points::reach("schedule.renewing");
        closed
    }

    /// Commits groups, and in the same record their renewals. Leaves these for [`Self::commit_renewals`] if a copy is
    /// in one of the replication groups that tests can give to a standalone broker.
    pub(super) fn commit_groups(
        &mut self,
        entering: &mut Vec<Group>,
        renewals: &mut Vec<Group>,
        recorder: Option<&mut Recorder<'_>>,
        done: &mut Done,
    ) {
        let log = self.source.definition.group;
        let mut targets = entering.iter().filter(|group| group.is_renewed).flat_map(|group| &group.targets);
        let is_whole = !renewals.is_empty() && targets.all(|(queue, _)| queue.definition.group == log);
        if is_whole {
            entering.append(renewals);
        }
        if self.mode != Mode::Copied && self.is_deposed() {
            // The claims have ended with the leadership: the next leader may have moved the same messages, and in a
            // schedule they would be in two slots.
            entering.retain(|group| group.targets.iter().all(|(queue, _)| !queue.is_shared_schedule()));
            entering.iter_mut().for_each(Group::mark_as_redelivered);
        }
        let mut commit = |mut recorder: Option<&mut Recorder<'_>>| {
            for group in entering.iter_mut() {
                done.moved += count(&group.ranges);
                done.until = self.commit_group(group, recorder.as_deref_mut()).max(done.until);
            }
        };
        match recorder {
            Some(recorder) if is_whole && log.is_none() => {
                recorder.whole(log, |recorder| commit(Some(recorder)))
            }
            recorder => commit(recorder),
        }
    }

    /// Commits renewals after their copies are on disk. If the log fails, the process is about to end.
    pub(super) fn commit_renewals(&mut self, mut renewals: Vec<Group>, done: &mut Done) {
        let services = self.mover.services;
        if !renewals.is_empty() && services.sync().is_ok() {
            self.commit_groups(&mut renewals, &mut Vec::new(), services.recorder().as_mut(), done);
        }
    }
}
