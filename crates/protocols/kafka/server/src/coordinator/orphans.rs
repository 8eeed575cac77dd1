//! Aborts the transactions that no coordinator knows. They would hold up readers for ever.
//!
//! A copy that release 0.3 has made has its coordinators and their participants from different moments. A standalone
//! broker can compare all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_kafka::transactions::Participant;
use posthouse_node::broker::coordinators::coordinator_streams;
use posthouse_node::log::Log;
use posthouse_vhosts::vhost::VirtualHost;
use tracing::warn;

use super::Coordinators;

impl Coordinators {
    /// For a standalone broker that has no clients of Kafka yet. An abort that a crash loses is repeated at the next
    /// start.
    pub(super) fn abort_orphans(&self, vhost: &Arc<VirtualHost>) {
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
            let stream = || Participant::Stream(log.name().to_owned());
            for turn in
                open.into_iter().filter(|turn| !known.contains(&(turn.producer, turn.serial, stream())))
            {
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
