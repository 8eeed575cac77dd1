//! Logs the messages that queues drop at their length limit or delivery limit, at most once a minute for a queue.

use std::collections::HashMap;

use posthouse_model::ids::QueueId;
use posthouse_model::queue_kind::QueueKind;
use tracing::warn;

use super::history::MINUTE_MS;
use super::{QueueStats, Sample};

/// Limit of lines in a minute. The drops of further queues are logged later.
const LINES_MAX: usize = 100;

/// The queues that have removed messages by a limit.
#[derive(Debug, Default)]
pub(super) struct Drops(HashMap<QueueId, Logged>);

#[derive(Clone, Copy, Debug, Default)]
struct Logged {
    max_length: u64,
    delivery_limit: u64,
    /// The queue has no further line before then.
    silent_until_ms: u64,
}

impl Drops {
    /// Logs what is due, and forgets deleted queues.
    pub(super) fn log(&mut self, sample: &Sample, now_ms: u64) {
        let known = std::mem::take(&mut self.0);
        let mut lines = known.values().filter(|logged| logged.silent_until_ms > now_ms).count();
        let queues = sample.vhosts.iter().flat_map(|vhost| vhost.queues.iter());
        for stats @ QueueStats { queue, .. } in queues.filter(|stats| stats.kind != QueueKind::Stream) {
            let removed = stats.counts().removed;
            if removed.max_length + removed.delivery_limit == 0 {
                continue;
            }
            let mut logged = known.get(&queue.id).copied().unwrap_or_default();
            let max_length = removed.max_length.saturating_sub(logged.max_length);
            let delivery_limit = removed.delivery_limit.saturating_sub(logged.delivery_limit);
            let is_due =
                max_length + delivery_limit > 0 && logged.silent_until_ms <= now_ms && lines < LINES_MAX;
            if is_due || stats.dead_letters {
                (logged.max_length, logged.delivery_limit) = (removed.max_length, removed.delivery_limit);
            }
            if is_due && !stats.dead_letters {
                let (vhost, queue) = (&queue.definition.vhost, &queue.definition.name);
                warn!(%vhost, %queue, max_length, delivery_limit, "messages dropped by a limit");
                logged.silent_until_ms = now_ms + MINUTE_MS;
                lines += 1;
            }
            self.0.insert(queue.id, logged);
        }
    }
}
