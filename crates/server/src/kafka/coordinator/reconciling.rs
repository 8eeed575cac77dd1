//! Makes coordinators and partitions agree at the start.
//!
//! A cluster's backup or standby has its streams from slightly different moments. So a partition may be in a transaction
//! that its coordinator has completed, or end before a group's offset. Both become a standalone broker, which can compare
//! all streams.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_node::broker::coordinators::coordinator_streams;
use posthouse_node::log::Log;
use posthouse_node::vhost::VirtualHost;
use tracing::warn;

use super::{Coordinators, Streams};

impl Coordinators {
    /// For a standalone broker that has no clients yet. What a crash loses of it is repeated at the next start.
    pub(super) fn reconcile(&self, vhost: &Arc<VirtualHost>) {
        self.abort_orphans(vhost);
        self.limit_offsets(vhost);
    }

    /// A group whose offset is beyond the end would skip the records that get those offsets next.
    fn limit_offsets(&self, vhost: &Arc<VirtualHost>) {
        let mut streams = Streams::new(&self.broker, vhost);
        for coordinator in self.all_of(vhost) {
            let _ = coordinator.run(|machines, now| {
                machines.groups.limit_offsets(now, |group, partition, offset| {
                    let log = streams.applies(partition, offset).then(|| streams.find(partition))??;
                    let (stream, end, offset) = (log.name(), log.ends().ok()?.end as i64, offset.next);
                    if offset > end {
                        warn!(vhost = %vhost.name(), group, stream, offset, end, "lowering an offset beyond the end");
                    }
                    Some(end)
                });
                Ok(())
            });
        }
    }

    /// Aborts the transactions that no coordinator knows. They would hold up readers for ever.
    fn abort_orphans(&self, vhost: &Arc<VirtualHost>) {
        let coordinators = self.all_of(vhost);
        if coordinators.len() < coordinator_streams().filter(|name| vhost.find_queue(name).is_some()).count()
        {
            // An unreadable table may know them.
            return;
        }
        let mut known = BTreeSet::new();
        for coordinator in &coordinators {
            known.extend(coordinator.look(|machines| machines.transactions.unfinished()));
        }
        for log in vhost.queues().into_iter().filter_map(|queue| Log::of(&self.broker, vhost, queue)) {
            let open = log.open_transactions().unwrap_or_default();
            for turn in open.into_iter().filter(|turn| !known.contains(&(turn.producer, turn.serial))) {
                warn!(vhost = %vhost.name(), stream = log.name(), "aborting a transaction that no coordinator knows");
                drop(log.end_transaction(turn, false));
            }
        }
        for coordinator in &coordinators {
            let _ = coordinator.run(|machines, now| {
                machines.groups.abort_transactions_except(&known, now);
                Ok(())
            });
        }
    }
}
