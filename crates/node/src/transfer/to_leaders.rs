//! Moves messages into replicated queues and those of other nodes: the leaders accept them before they are removed
//! from their source.

use posthouse_cluster::lanes::Source;

use super::group::Group;
use super::{Mode, Transfer};
use crate::cluster::remote::{Moves, Outgoing};

impl Transfer<'_> {
    /// Sends messages to the leaders of their targets and waits until they are accepted. The other targets remain in
    /// the groups. If the broker stops first, the unanswered groups are taken out: the next start moves their messages
    /// again, marked as redelivered.
    pub(super) fn send_to_leaders(&self, groups: &mut Vec<Group>) {
        if self.mover.shards.get().is_none() {
            return;
        }
        let moves = Moves::default();
        let numbers: Vec<_> = groups.iter_mut().map(|group| self.send_group(group, &moves)).collect();
        moves.wait(|| self.mover.workers.are_stopping());
        let (answered, mut numbers) = (moves.session.answered(), numbers.into_iter());
        for group in groups.extract_if(.., |_| numbers.next() > Some(answered)) {
            if let Some(source) = self.source.lock().machine.queue().filter(|_| self.mode != Mode::Copied) {
                group.ranges.iter().for_each(|&(_, last)| source.maybe_moved(last));
            }
        }
    }

    /// Returns the number of the last answer that the group waits for; 0 for none.
    fn send_group(&self, group: &mut Group, moves: &Moves) -> u64 {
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
        let Some((_, first)) = led.first().filter(|_| !group.is_empty()) else { return 0 };
        let term = self.leadership.map_or(0, |leadership| leadership.term);
        let left = self.source.definition.group.filter(|_| self.mode != Mode::Copied);
        let source = left.map(|group| Source { group: group.get(), term });
        let messages = Outgoing {
            failures: group.failures,
            source,
            ..Outgoing::moved_to(first.clone(), &group.builder)
        };
        for (shard, queue) in led {
            last = moves.send(&shard, Outgoing { queues: vec![queue], ..messages.clone() });
        }
        last
    }
}
