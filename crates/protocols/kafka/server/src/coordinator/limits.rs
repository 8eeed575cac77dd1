//! Charges groups, transactional ids and the producers in partitions to their virtual host, and limits them.

use std::sync::Arc;

use posthouse_kafka::groups::{self, Groups};
use posthouse_kafka::transactions::{self, Transactions};
use posthouse_node::broker::Broker;
use posthouse_node::log::Log;
use posthouse_queue::stream::producers::PRODUCER_BYTES;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::limits::{Kind, Ledger, Share};
use posthouse_vhosts::vhost::VirtualHost;

/// A node may have all twelve coordinators of a virtual host, so each gets this part of the memory for bookkeeping.
const PARTS: usize = 12;
/// The most memory for the idle transactional ids of one coordinator, because each checkpoint writes all of them.
const MAX_IDLE_BYTES: usize = 16 << 20;
/// The least memory for the open transactions of one coordinator.
const MIN_OPEN_BYTES: usize = 4 << 20;
/// A partition remembers so many producers however little memory there is.
const MIN_PRODUCERS: usize = 100;

/// What one coordinator is charged for. That includes the table of its stream on this node.
pub(super) struct Charges {
    ledger: Arc<Ledger>,
    stream: String,
    groups: Share,
    ids: Share,
    open: Share,
    /// See [`Ledger::bookkeeping_bytes`].
    bookkeeping_bytes: usize,
    /// The sizes that the ledger has. Heartbeats and most commits change none.
    reported: [usize; 4],
}

impl Charges {
    pub(super) fn new(vhost: &VirtualHost, stream: &str) -> Self {
        let ledger = vhost.ledger().clone();
        let [groups, ids, open] =
            [Kind::ConsumerGroups, Kind::TransactionalIds, Kind::OpenTransactions].map(|it| ledger.share(it));
        let (stream, bookkeeping_bytes) = (stream.to_owned(), ledger.bookkeeping_bytes());
        Self { ledger, stream, groups, ids, open, bookkeeping_bytes, reported: [0; 4] }
    }

    /// Tells the machines their limits, before a call.
    pub(super) fn limit(&mut self, groups: &mut Groups, transactions: &mut Transactions) {
        self.bookkeeping_bytes = self.ledger.bookkeeping_bytes();
        groups.limit(self.ledger.room(Kind::ConsumerGroups), self.bookkeeping_bytes / PARTS);
        transactions.limit_open(self.max_open_bytes());
    }

    /// Forgets the ids for which there is no room, and reports what a call has changed or refused.
    pub(super) fn settle(&mut self, groups: &mut Groups, transactions: &mut Transactions) {
        let displaced = transactions.displace((self.bookkeeping_bytes / PARTS).min(MAX_IDLE_BYTES));
        self.ledger.note_forgotten(Kind::TransactionalIds, displaced as u64);
        self.report(groups, transactions);
        if groups.take_refusal() {
            self.ledger.note_refused(Kind::ConsumerGroups);
        }
        if transactions.take_refusal() {
            self.ledger.note_refused(Kind::OpenTransactions);
        }
    }

    pub(super) fn report(&mut self, groups: &Groups, transactions: &Transactions) {
        let ((open, open_bytes), max_open) = (transactions.open(), self.max_open_bytes());
        let sizes = [groups.memory_bytes(), transactions.memory_bytes(), open_bytes, max_open];
        let before = std::mem::replace(&mut self.reported, sizes);
        if sizes[0] != before[0] {
            self.groups.set(groups.count(), groups.memory_bytes());
            self.groups.set_fill(&self.stream, groups.bytes() as u64, groups::MAX_BYTES as u64);
        }
        if sizes[1..] != before[1..] {
            self.ids.set(transactions.count(), transactions.memory_bytes());
            self.open.set(open, 0);
            self.open.set_fill(&self.stream, open_bytes as u64, max_open as u64);
        }
    }

    fn max_open_bytes(&self) -> usize {
        (self.bookkeeping_bytes / 2).clamp(MIN_OPEN_BYTES, transactions::MAX_OPEN_BYTES)
    }
}

/// Makes the partitions with the most producers forget idle ones, if all of them together take too much memory.
pub(super) fn limit_producers(broker: &Arc<Broker>, vhost: &Arc<VirtualHost>) {
    let logs = vhost.queues().into_iter().filter_map(|queue| Log::of(broker, vhost, queue));
    // Followers count too. Their leaders come to about the same level.
    let count_of =
        |log: &Log| log.queue().lock().machine.stream().map_or(0, |stream| stream.producer_count());
    let counted: Vec<_> = logs.map(|log| (count_of(&log), log)).collect();
    let room = vhost.ledger().bookkeeping_bytes() / PRODUCER_BYTES;
    let Some(level) = level_within(counted.iter().map(|(count, _)| *count).collect(), room) else { return };
    let level = level.max(MIN_PRODUCERS);
    for (_, log) in counted.iter().filter(|(count, _)| *count > level) {
        drop(log.change(|stream, _| {
            vhost.ledger().note_forgotten(Kind::Producers, stream.keep_producers(level, now_ms()) as u64);
            Ok(())
        }));
    }
}

/// Returns the level to which the largest counts must be cut for their sum to be within `room`; none if it is.
fn level_within(mut counts: Vec<usize>, mut room: usize) -> Option<usize> {
    counts.sort_unstable();
    counts.iter().enumerate().find_map(|(place, &count)| {
        let level = room / (counts.len() - place);
        room = room.saturating_sub(count);
        (count > level).then_some(level)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_with_few_producers_leave_their_room_to_the_others() {
        let levels = [1_410, 1_409, 610].map(|room| level_within(vec![900, 0, 10, 500], room));
        assert_eq!(levels, [None, Some(899), Some(300)]);
    }
}
