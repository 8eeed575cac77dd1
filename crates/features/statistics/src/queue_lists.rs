//! Corrects a sample's list of queues after declarations and deletions, without reading the other queues.

use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashSet;
use posthouse_vhosts::monitoring::counts::Stored;
use posthouse_vhosts::queue::handle::QueueHandle;

use super::samples::{QueueStats, Turn, VhostStats, forget_deleted_exchanges};

/// The queues that were declared or deleted since a sample.
pub(super) struct Changes {
    epoch: u64,
    /// By name.
    declared: Vec<QueueStats>,
    /// By address: reading the id of each queue would be a cache miss. The sample keeps these addresses in use.
    deleted: HashSet<*const QueueHandle, RandomState>,
}

impl VhostStats {
    /// Whether its list has the present queues.
    pub(super) fn is_current(&self) -> bool {
        self.epoch == self.vhost.epoch()
    }

    /// Compares its list with the present queues, unless it is current.
    pub(super) fn changes(&self) -> Option<Changes> {
        let epoch = Some(self.vhost.epoch()).filter(|&epoch| epoch != self.epoch)?;
        let mut deleted: HashSet<_, _> = self.queues.iter().map(|stats| Arc::as_ptr(&stats.queue)).collect();
        let declared = self.vhost.queues_where(|queue| !deleted.remove(&Arc::as_ptr(queue)));
        forget_deleted_exchanges(&self.vhost);
        let first = |queue| QueueStats::next(None, queue, Turn::now(), &mut Stored::default());
        Some(Changes { epoch, declared: declared.into_iter().map(first).collect(), deleted })
    }

    /// Corrects its list and the numbers of queues. Totals of messages and histories follow with the next sample.
    pub(super) fn apply(&mut self, Changes { epoch, declared, deleted }: Changes) {
        let queues = Arc::make_mut(&mut self.queues);
        for gone in queues.extract_if(.., |stats| deleted.contains(&Arc::as_ptr(&stats.queue))) {
            self.kinds[gone.kind as usize].queues -= 1;
            gone.add_last_events(&mut self.deleted);
        }
        declared.iter().for_each(|new| self.kinds[new.kind as usize].queues += 1);
        if !declared.is_empty() {
            *queues = merge(std::mem::take(queues), declared);
        }
        self.epoch = epoch;
    }
}

/// Merges two lists by name. Few names of the first are read.
fn merge(known: Vec<QueueStats>, declared: Vec<QueueStats>) -> Vec<QueueStats> {
    let mut merged = Vec::with_capacity(known.len() + declared.len());
    let mut known = known.into_iter();
    for new in declared {
        let name = &new.queue.definition.name;
        let before = known.as_slice().partition_point(|stats| stats.queue.definition.name < *name);
        merged.extend(known.by_ref().take(before));
        merged.push(new);
    }
    merged.extend(known);
    merged
}
