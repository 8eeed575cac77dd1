//! Moves messages into replicated queues and those of other nodes: the leaders accept them before they are removed
//! from their source.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use posthouse_cluster::lanes::Source;

use super::group::Group;
use super::{Mode, Transfer};
use crate::cluster::remote::Outgoing;
use crate::session::waker::SessionWaker;

/// How often a transfer that waits for a leader checks whether the broker is stopping.
const INTERVAL: Duration = Duration::from_millis(100);

impl Transfer<'_> {
    /// Sends messages to the leaders of their targets and waits until they are accepted. The other targets remain in
    /// the groups. If the broker stops first, the unanswered groups are taken out: the next start moves their messages
    /// again, marked as redelivered.
    pub(super) fn send_to_leaders(&self, groups: &mut Vec<Group>) {
        if self.mover.shards.get().is_none() {
            return;
        }
        let session = Arc::<SessionWaker>::default();
        let numbers: Vec<_> = groups.iter_mut().map(|group| self.send_group(group, &session)).collect();
        while session.has_open_batches()
            && (session.wait_at_most(INTERVAL) || !self.mover.workers.are_stopping())
        {}
        let (answered, mut numbers) = (session.answered(), numbers.into_iter());
        for group in groups.extract_if(.., |_| numbers.next() > Some(answered)) {
            if let Some(source) = self.source.lock().machine.queue().filter(|_| self.mode != Mode::Copied) {
                group.ranges.iter().for_each(|&(_, last)| source.maybe_moved(last));
            }
        }
    }

    /// Returns the number of the last answer that the group waits for; 0 for none.
    fn send_group(&self, group: &mut Group, session: &Arc<SessionWaker>) -> u64 {
        let (mut led, mut last) = (Vec::new(), 0);
        if group.targets.iter().any(|(queue, _)| queue.is_shared_schedule()) {
            // Only its leader moves messages there, from one slot to another.
            return 0;
        }
        group.targets.retain(|(queue, _)| match self.mover.leader_of(queue) {
            Some(shard) => {
                led.push((shard, queue.clone()));
                false
            }
            None => true,
        });
        if led.is_empty() || group.is_empty() {
            return 0;
        }
        let records = Bytes::copy_from_slice(group.builder.bytes());
        let term = self.leadership.map_or(0, |leadership| leadership.term);
        let left = self.source.definition.group.filter(|_| self.mode != Mode::Copied);
        let source = left.map(|group| Source { group: group.get(), term });
        for (shard, queue) in led {
            let messages = Outgoing {
                queues: vec![queue],
                is_numbered: false,
                must_enter: true,
                failures: group.failures,
                source,
                connected_at: 0,
                count: group.builder.count(),
                records: records.clone(),
                origins: Vec::new(),
            };
            last = shard.publish(messages, session);
            shard.waker().resume();
        }
        last
    }
}
