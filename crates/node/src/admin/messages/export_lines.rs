//! Writes a queue's messages as [`lines`], a part at a time. The queue is unchanged. Messages that arrive after the
//! export began, or that consumers take first, are skipped.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;

use crate::admin::messages::filter::MessageFilter;
use crate::admin::messages::lines;
use crate::admin::messages::relocate::{self, Progress};
use crate::admin::{AdminError, find_queue};
use crate::broker::Broker;
use crate::queue::handle::QueueHandle;

/// Bytes of lines in a part, which its last line may exceed.
const PART_BYTES: usize = 1 << 20;

/// An export of a queue's messages.
#[derive(Debug)]
pub struct Export {
    broker: Arc<Broker>,
    queue: Arc<QueueHandle>,
    filters: Vec<MessageFilter>,
    /// How many messages may follow.
    left: u64,
    /// Where the next part begins; none at the end.
    pub progress: Option<Progress>,
}

impl Export {
    /// Exports the ready and delayed messages of a queue that match all filters, `count` at most. `progress` is where
    /// an earlier part ended.
    ///
    /// # Errors
    /// There is no such virtual host or queue.
    pub fn new(
        broker: &Arc<Broker>,
        (vhost, queue): (&str, &str),
        filters: Vec<MessageFilter>,
        count: u64,
        progress: Option<Progress>,
    ) -> Result<Self, AdminError> {
        let (_, queue) = find_queue(broker.vhosts(), vhost, queue)?;
        let progress = progress.or_else(|| relocate::begin(&queue));
        Ok(Self { broker: broker.clone(), queue, filters, left: count, progress })
    }

    /// Returns the next lines, and their count. The export is complete when `progress` is none.
    ///
    /// # Errors
    /// A segment cannot be read, or the queue was deleted.
    pub fn next_part(&mut self) -> Result<(Vec<u8>, u64), AdminError> {
        let (mut lines, mut count) = (Vec::new(), 0);
        while let Some(progress) = self.progress.take().filter(|_| self.left > 0) {
            let from =
                relocate::examine(self.broker.services(), &self.queue, &progress, &mut |_, record| {
                    if lines.len() >= PART_BYTES || self.left == 0 {
                        return false;
                    }
                    if self.filters.iter().all(|filter| filter.matches(record)) {
                        lines::write(record, &mut lines);
                        (self.left, count) = (self.left - 1, count + 1);
                    }
                    true
                })?;
            if self.queue.lock().deleted {
                let definition = &self.queue.definition;
                return Err(BrokerError::no_queue(&definition.vhost, &definition.name).into());
            }
            self.progress = from.filter(|_| self.left > 0).map(|from| Progress { from, ..progress });
            if !lines.is_empty() {
                break;
            }
        }
        Ok((lines, count))
    }
}
