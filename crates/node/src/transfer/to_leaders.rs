//! Moves messages into replicated queues and those of other nodes: the leaders accept them before they are removed
//! from their source.

use std::time::Instant;

use posthouse_cluster::lanes::Source;
use posthouse_vhosts::replication::ids::GroupId;

use super::compared::Compared;
use super::group::Group;
use super::late::{DATABASE_TIME, LateMove};
use super::{Mode, Transfer};
use crate::cluster::remote::{Moves, Outgoing};

/// The messages that a transfer has sent.
#[derive(Default)]
struct Sent {
    to_nodes: Moves,
    to_databases: Moves,
    databases: Vec<GroupId>,
}

impl Transfer<'_> {
    /// Sends messages to the leaders of their targets and waits until they are accepted. The other targets remain in
    /// the groups. If the broker stops first, the unanswered groups are taken out: the next start moves their messages
    /// again, marked as redelivered. Returns those for which a database is late.
    pub(super) fn send_to_leaders(&self, groups: &mut Vec<Group>) -> Option<LateMove> {
        self.mover.shards.get()?;
        let (mut sent, since) = (Sent::default(), Instant::now());
        let numbers: Vec<_> = groups.iter_mut().map(|group| self.send_group(group, &mut sent)).collect();
        // Exchanges would remember messages that are not safe yet, and nothing would settle a copy.
        let may_be_late =
            self.mode != Mode::Copied && !self.compared.as_ref().is_some_and(Compared::has_claim);
        let is_stopping = || self.mover.workers.are_stopping();
        sent.to_nodes.wait(is_stopping);
        sent.to_databases.wait(|| is_stopping() || may_be_late && since.elapsed() > DATABASE_TIME);
        let answered = [&sent.to_nodes, &sent.to_databases].map(|moves| moves.session.answered());
        let (mut numbers, mut ranges) = (numbers.into_iter(), Vec::new());
        groups.retain_mut(|group| {
            let [to_nodes, to_databases] = numbers.next().unwrap_or_default();
            if to_nodes <= answered[0] && to_databases <= answered[1] {
                return true;
            }
            if let Some(source) = self.source.lock().machine.queue().filter(|_| self.mode != Mode::Copied) {
                group.ranges.iter().for_each(|&(_, last)| source.maybe_moved(last));
            }
            group.is_late = may_be_late && to_nodes <= answered[0];
            ranges.extend(group.ranges.iter().filter(|_| group.is_late));
            group.is_late
        });
        let (source, leadership) = (self.source.clone(), self.leadership);
        let Sent { to_databases: Moves { session }, databases: groups, .. } = sent;
        (!ranges.is_empty()).then_some(LateMove { groups, session, source, leadership, ranges, until: 0 })
    }

    /// Returns the numbers of the last answers that the group waits for, of nodes and of databases; 0 for none.
    fn send_group(&self, group: &mut Group, sent: &mut Sent) -> [u64; 2] {
        let (mut led, mut last) = (Vec::new(), [0; 2]);
        if group.targets.iter().any(|(queue, _)| queue.is_shared_schedule()) {
            // Only its leader moves messages there, from one slot to another.
            return last;
        }
        group.targets.retain(|(queue, _)| match self.mover.leader_of(queue) {
            Some(shard) => {
                led.push((shard, queue.clone()));
                false
            }
            None => true,
        });
        let Some((_, first)) = led.first().filter(|_| !group.is_empty()) else { return last };
        let term = self.leadership.map_or(0, |leadership| leadership.term);
        let left = self.source.definition.group.filter(|_| self.mode != Mode::Copied);
        let source = left.map(|group| Source { group: group.get(), term });
        let messages = Outgoing {
            failures: group.failures,
            source,
            ..Outgoing::moved_to(first.clone(), &group.builder)
        };
        for (shard, queue) in led {
            let database = queue.definition.group.filter(|_| queue.definition.is_in_database());
            let moves = if database.is_some() { &sent.to_databases } else { &sent.to_nodes };
            last[usize::from(database.is_some())] =
                moves.send(&shard, Outgoing { queues: vec![queue], ..messages.clone() });
            sent.databases.extend(database.filter(|group| !sent.databases.contains(group)));
        }
        last
    }
}
