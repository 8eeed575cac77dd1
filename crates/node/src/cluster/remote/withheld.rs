//! Holds back deliveries until their [bounds](posthouse_vhosts::replication::bounds) are committed, and the frames that
//! must not overtake them. The consumers' credit limits their size.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_cluster::consuming::{ConsumingFrame, Deliveries, Notices};
use posthouse_model::ids::QueueId;
use posthouse_vhosts::replication::nodes::NodeNumber;

use super::Shard;

#[derive(Default)]
pub(super) struct Withheld {
    /// The last entry of the group that is known to be applied.
    applied: u64,
    /// Frames with their nodes, by the entry that they wait for.
    frames: BTreeMap<u64, Vec<(u64, ConsumingFrame)>>,
    /// The last entry that deliveries of each queue wait for.
    queues: BTreeMap<QueueId, u64>,
}

impl Withheld {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Sends the frames that have waited for the entries up to this one.
    pub(super) fn release(&mut self, shard: &Arc<Shard>, applied: u64) {
        if std::mem::replace(&mut self.applied, applied) == applied {
            return;
        }
        self.queues.retain(|_, entry| *entry > applied);
        for (node, frame) in self.frames.extract_if(..=applied, |_, _| true).flat_map(|(_, frames)| frames) {
            shard.send_consuming(NodeNumber(node as u16), frame);
        }
    }

    /// Sends deliveries once `entry` is applied, after earlier ones of their queue.
    pub(super) fn deliver(&mut self, shard: &Arc<Shard>, node: u64, deliveries: Deliveries, entry: u64) {
        let entry = self.queues.get(&deliveries.queue).map_or(entry, |earlier| entry.max(*earlier));
        if entry > self.applied {
            self.queues.insert(deliveries.queue, entry);
        }
        self.send(shard, node, ConsumingFrame::Deliveries(deliveries), entry);
    }

    /// Sends notices; after all deliveries so far if they say that none follows, or what is left.
    pub(super) fn notify(&mut self, shard: &Arc<Shard>, node: u64, notices: Notices) {
        let is_final = !notices.ended.is_empty()
            || !notices.recalled.is_empty()
            || !notices.exhausted.is_empty()
            || !notices.outlooks.is_empty();
        let entry = self.frames.keys().next_back().copied().filter(|_| is_final);
        self.send(shard, node, ConsumingFrame::Notices(notices), entry.unwrap_or(0));
    }

    fn send(&mut self, shard: &Arc<Shard>, node: u64, frame: ConsumingFrame, entry: u64) {
        match entry > self.applied {
            true => self.frames.entry(entry).or_default().push((node, frame)),
            false => shard.send_consuming(NodeNumber(node as u16), frame),
        }
    }
}
