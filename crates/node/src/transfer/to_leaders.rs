//! Moves messages into queues of replication groups: the leaders accept them before they are removed from their source.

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
    /// Sends a group's messages to the leaders of its replicated targets and waits until they are accepted. The other
    /// targets remain in the group. Returns false if the broker is stopping: the next start moves the messages again,
    /// marked as redelivered.
    pub(super) fn hand_to_leaders(&self, group: &mut Group) -> bool {
        let mut led = Vec::new();
        if group.targets.iter().any(|(queue, _)| queue.is_shared_schedule()) {
            // Only its leader moves messages there, from one slot to another.
            return true;
        }
        group.targets.retain(|(queue, _)| match self.mover.replicated_shard_of(queue) {
            Some(shard) => {
                led.push((shard.clone(), queue.clone()));
                false
            }
            None => true,
        });
        if led.is_empty() || group.is_empty() {
            return true;
        }
        let (session, mut last) = (Arc::<SessionWaker>::default(), 0);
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
            last = shard.publish(messages, &session);
            shard.waker().resume();
        }
        while session.answered() < last {
            if !session.wait_at_most(INTERVAL) && self.mover.workers.are_stopping() {
                if let Some(source) = self.source.lock().machine.queue().filter(|_| self.mode != Mode::Copied)
                {
                    group.ranges.iter().for_each(|&(_, last)| source.maybe_moved(last));
                }
                return false;
            }
        }
        true
    }
}
