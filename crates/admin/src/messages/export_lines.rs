//! Writes a queue's messages as [`lines`], a part at a time. The queue is unchanged. Messages that arrive after the
//! export began, or that consumers take first, are skipped.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::Seq;
use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::actions::messages::relocate::{self, Progress};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use crate::messages::lines;
use crate::{AdminError, find_vhost};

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
    /// There is no such virtual host or queue, or its leader does not answer.
    pub fn new(
        broker: &Arc<Broker>,
        (vhost, name): (&str, &str),
        filters: Vec<MessageFilter>,
        count: u64,
        progress: Option<Progress>,
    ) -> Result<Self, AdminError> {
        let queue = find_vhost(broker.vhosts(), vhost)?.find_queue(name);
        let queue = queue.ok_or_else(|| BrokerError::no_queue(vhost, name))?;
        let progress = match progress {
            None => on_leader(broker, vhost, name, &BeginExport)?,
            given => given,
        };
        Ok(Self { broker: broker.clone(), queue, filters, left: count, progress })
    }

    /// Returns the next lines, and their count. The export is complete when `progress` is none.
    ///
    /// # Errors
    /// A segment cannot be read, the queue was deleted, or its leader does not answer.
    pub fn next_part(&mut self) -> Result<(Vec<u8>, u64), AdminError> {
        let (vhost, name) = (&self.queue.definition.vhost, &self.queue.definition.name);
        while let Some(progress) = self.progress.take().filter(|_| self.left > 0) {
            let part = ExportPart { filters: self.filters.clone(), count: self.left, progress };
            let Lines { text, count, next } = on_leader(&self.broker, vhost, name, &part)?;
            if self.queue.lock().is_replaced() {
                let reason = format!("queue '{name}' was converted during the export: export it again");
                return Err(AdminError::OnNode { node: self.broker.settings().node_name.clone(), reason });
            }
            if self.queue.is_gone() {
                return Err(BrokerError::no_queue(vhost, name).into());
            }
            self.left -= count;
            self.progress = next.filter(|_| self.left > 0).map(|from| Progress { from, ..part.progress });
            if count > 0 {
                return Ok((text.into_bytes(), count));
            }
        }
        Ok((Vec::new(), 0))
    }
}

/// Finds where an export begins and ends.
#[derive(Serialize, Deserialize)]
struct BeginExport;

impl QueueCommand for BeginExport {
    const NAME: &str = "begin_export";
    type Output = Option<Progress>;

    fn run(&self, _: &Broker, _: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Self::Output, AdminError> {
        Ok(relocate::begin(queue))
    }
}

/// Writes the matching messages of one scan, `count` at most.
#[derive(Serialize, Deserialize)]
struct ExportPart {
    filters: Vec<MessageFilter>,
    count: u64,
    progress: Progress,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Lines {
    text: String,
    count: u64,
    /// Where to continue.
    next: Option<Seq>,
}

impl QueueCommand for ExportPart {
    const IS_PROBED: bool = false;
    const NAME: &str = "export_part";
    type Output = Lines;

    fn run(&self, broker: &Broker, _: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Lines, AdminError> {
        let (mut text, mut count) = (Vec::new(), 0);
        let next = relocate::examine(broker.services(), queue, &self.progress, &mut |_, record| {
            if text.len() >= PART_BYTES || count == self.count {
                return false;
            }
            if self.filters.iter().all(|filter| filter.matches(record)) {
                lines::write(record, &mut text);
                count += 1;
            }
            true
        })?;
        // The lines are JSON, so nothing is replaced.
        Ok(Lines { text: String::from_utf8_lossy(&text).into_owned(), count, next })
    }
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    BeginExport::serve(broker);
    ExportPart::serve(broker);
}
