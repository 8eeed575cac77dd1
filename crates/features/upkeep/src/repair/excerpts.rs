//! Gives another node the messages with certain numbers, from whichever blocks have them here. Any replica may answer,
//! however far behind it is: its queues have only committed messages.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::WHILE_JOINING;
use posthouse_node::cluster::requests::relay::{Attached, Command};
use posthouse_queue::chunks::PageState;
use posthouse_queue::stream::replication::Gathered;
use posthouse_storage::segment::is_damage;
use posthouse_vhosts::queue::handle::QueueHandle;
use serde::{Deserialize, Serialize};

/// Bytes that are read for one excerpt, apart from its last chunk.
const READ_BYTES: usize = 4 << 20;

/// Asks for the messages of a queue within a range.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadExcerpt {
    pub(super) queue: u64,
    pub(super) numbers: Range<Seq>,
}

impl Command for ReadExcerpt {
    const NAME: &str = WHILE_JOINING[0];
    type Output = Excerpt;
}

/// The messages that a node can read of the beginning of a range.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    /// Their deltas count from the start of the range.
    pub(super) records: Attached,
    /// The next excerpt begins here.
    pub(super) end: Seq,
    /// The next number of a replica that has not reached the end of the range. Its log may have more.
    pub(super) lags_at: Option<Seq>,
    /// Whether it may have more soon: it is starting, or the system has refused a read.
    pub(super) is_tentative: bool,
}

impl ReadExcerpt {
    pub(crate) fn run(&self, broker: &Broker) -> Excerpt {
        let Range { start, end } = self.numbers;
        let span = u32::try_from(end.saturating_sub(start)).unwrap_or(u32::MAX);
        let is_tentative = broker.services().groups().is_some_and(|groups| !groups.have_started());
        let mut excerpt = Excerpt { end: start + Seq::from(span), is_tentative, ..Excerpt::default() };
        let queue = broker.vhosts().queue_by_id(QueueId(self.queue));
        let Some((queue, segments)) = queue.zip(broker.segments()) else { return excerpt };
        let next_seq = queue.lock().machine.end_after(start);
        excerpt.lags_at = (next_seq < end && has_replica(broker, &queue)).then_some(next_seq);
        let (mut gathered, mut next, mut bytes) = (Gathered::new(start, span), start, 0);
        while next < excerpt.end {
            let found = queue.lock().machine.chunk_from(next);
            let Some((numbers, page_state)) = found.filter(|(numbers, _)| numbers.start < end) else { break };
            let chunk = match page_state {
                PageState::Memory(chunk) | PageState::Both(chunk, _) => Some(chunk),
                PageState::Stored(at) | PageState::Loading(at) => {
                    match segments.read(&at, queue.id, numbers.start) {
                        Err(_) if !queue.lock().machine.lies_at(numbers.start, at) => continue,
                        read => read
                            .inspect_err(|problem| excerpt.is_tentative |= !is_damage(problem))
                            .ok()
                            .map(Arc::new),
                    }
                }
            };
            if let Some(chunk) = chunk {
                gathered.take((numbers.start, numbers.end), &chunk);
                bytes += chunk.bytes().len();
            }
            next = numbers.end;
            if bytes >= READ_BYTES {
                excerpt.end = excerpt.end.min(next);
            }
        }
        let records = gathered.finish().map(|chunk| Bytes::copy_from_slice(chunk.bytes()));
        Excerpt { records: Attached(records.unwrap_or_default()), ..excerpt }
    }
}

/// Asks which messages within a range a stream's compaction has removed, as inclusive ranges.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListCompacted {
    pub(super) queue: u64,
    pub(super) numbers: Range<Seq>,
}

impl Command for ListCompacted {
    const NAME: &str = "list_compacted";
    /// None without a running replica, whose gaps may be those of a damaged log.
    type Output = Option<Vec<(Seq, Seq)>>;
}

impl ListCompacted {
    pub(crate) fn run(self, broker: &Broker) -> Option<Vec<(Seq, Seq)>> {
        let queue = broker.vhosts().queue_by_id(QueueId(self.queue)).filter(|it| has_replica(broker, it))?;
        let removed = queue.lock().machine.stream()?.compacted_within(self.numbers);
        Some(removed.iter().collect())
    }
}

fn has_replica(broker: &Broker, queue: &QueueHandle) -> bool {
    let replicas = broker.services().groups().and_then(|groups| groups.shared_replicas());
    replicas.zip(queue.definition.replication_group()).is_some_and(|(all, group)| all.runs(group.get()))
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: ReadExcerpt| Ok(command.run(broker)));
    broker.serve_command(|broker, command: ListCompacted| Ok(command.run(broker)));
}
