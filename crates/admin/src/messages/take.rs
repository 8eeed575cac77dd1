//! Takes messages from queues for single requests, without a consumer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;
use posthouse_model::queue_record::attempts::Return;
use posthouse_node::broker::Broker;
use posthouse_node::broker::condition::MAJORITY_CHECK;
use posthouse_node::cluster::all_nodes::probing::probe_home;
use posthouse_node::cluster::remote::give_up_get;
use posthouse_node::cluster::requests::queue_command::on_leader;
use posthouse_node::cluster::requests::relay::out_of_reach;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::{Consuming, Got};
use posthouse_queue::delivery::run::Run;
use posthouse_queue::queue::browse::MessageRun;
use posthouse_vhosts::connection::reports::{HeldRun, Wanted};
use posthouse_vhosts::connection::waker::Inbox;
use posthouse_vhosts::queue::handle::QueueHandle;
use serde::Serialize;

use crate::messages::browse::{self, Browse, MessageRow, Request};
use crate::{AdminError, operator};

/// A message of a queue.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct GotRow {
    /// The message.
    #[serde(flatten)]
    pub message: MessageRow,
    /// Number of ready messages in the queue after it.
    pub message_count: u64,
}

/// Gets the first ready messages of a queue, `count` at most. With a verdict they are taken and settled; otherwise
/// nothing about them changes.
///
/// # Errors
/// There is no such virtual host or queue, it has no leader, a segment cannot be read, or messages would be removed
/// from a stream.
pub fn get(
    broker: &Arc<Broker>,
    vhost: &str,
    queue: &str,
    count: usize,
    verdict: Option<Verdict>,
) -> Result<Vec<GotRow>, AdminError> {
    begin_get(broker, vhost, queue, count, verdict)?.finish()
}

/// Like [`get`], without the settlement, so that the caller can check that its client is still there.
///
/// # Errors
/// As [`get`].
pub fn begin_get(
    broker: &Arc<Broker>,
    vhost: &str,
    queue: &str,
    count: usize,
    verdict: Option<Verdict>,
) -> Result<PendingGet, AdminError> {
    if let Some(verdict) = verdict {
        let mut lease = Lease::new(operator(broker, vhost)?);
        let rows = lease.take(queue, count)?.into_iter().map(|(_, row)| row).collect();
        return Ok(PendingGet { rows, settlement: Some((lease, verdict)) });
    }
    let request = Request { count, only: browse::Only::Ready, body_bytes: usize::MAX, ..Request::default() };
    let (rows, ready) = on_leader(broker, vhost, queue, &Browse(request))?;
    let with_count = |(before, message)| GotRow { message, message_count: ready.saturating_sub(before + 1) };
    Ok(PendingGet { rows: (0_u64..).zip(rows).map(with_count).collect(), settlement: None })
}

/// The messages of a [`get`] before their settlement. Dropping it requeues them.
#[derive(Debug)]
pub struct PendingGet {
    rows: Vec<GotRow>,
    settlement: Option<(Lease, Verdict)>,
}

impl PendingGet {
    /// Settles the messages, and returns them.
    ///
    /// # Errors
    /// As [`Lease::settle`].
    pub fn finish(self) -> Result<Vec<GotRow>, AdminError> {
        if let Some((mut lease, verdict)) = self.settlement {
            lease.settle(None, verdict)?;
        }
        Ok(self.rows)
    }
}

/// Timeout for getting a message from a queue.
const PATIENCE: Duration = Duration::from_secs(30);

/// Messages that were taken from a queue and are not settled yet. Dropping the lease requeues them.
#[derive(Debug)]
pub struct Lease {
    client: Client,
    consuming: Consuming<()>,
    deliveries: Deliveries,
}

impl Lease {
    /// Creates an empty lease.
    pub fn new(client: Client) -> Self {
        Self { client, consuming: Consuming::default(), deliveries: Deliveries::default() }
    }

    /// Takes ready messages of a queue, `count` at most. Returns them with their tags.
    ///
    /// # Errors
    /// There is no such queue, it is a stream, it has no leader, or the user may not read it.
    pub fn take(&mut self, queue: &str, count: usize) -> Result<Vec<(u64, GotRow)>, AdminError> {
        let Self { client, consuming, deliveries } = self;
        let queue = client.queue_to_consume(queue)?;
        probe_home(&client.broker, &client.vhost, &queue)?;
        let mut publishing = LazyPublishing::default();
        let (mut rows, mut bytes) = (Vec::<(u64, GotRow)>::new(), 0);
        while rows.len() < count && bytes < browse::answer_bytes_max(client.broker.services()) {
            match consuming.get(client, &mut publishing, deliveries, &queue, false)? {
                Got::Nothing => break,
                Got::NotYet if wait_for_queue(client, &queue) => {
                    if let Some(why) = take_closing(client).filter(|_| !rows.is_empty()) {
                        give_up_get(client.broker.shards(), client.waker());
                        return Err(why.into());
                    }
                }
                Got::NotYet => {
                    give_up_get(client.broker.shards(), client.waker());
                    // An empty answer would say that the queue is empty.
                    if rows.is_empty() {
                        let home = client.vhost.home_elsewhere(queue.id);
                        let leader = home.as_deref().unwrap_or(&client.broker.settings().node_name);
                        return Err(out_of_reach(&queue, leader).into());
                    }
                    break;
                }
                Got::Message { run, left, tag } => {
                    let row = row(rows.len() as u64, &run, left);
                    bytes += row.as_ref().map_or(0, |row| row.message.content.payload.len());
                    rows.extend(row.map(|row| (tag, row)));
                }
            }
        }
        Ok(rows)
    }

    /// Settles the messages with these tags, or all. Returns their number, when that is on disk.
    ///
    /// # Errors
    /// The log has failed, or the queue was recovered meanwhile, which ends the lease.
    pub fn settle(&mut self, tags: Option<&[u64]>, verdict: Verdict) -> Result<u64, AdminError> {
        let Self { client, consuming, deliveries } = self;
        if let Some(why) = take_closing(client) {
            consuming.release(client, deliveries, Vec::new(), Return::Released);
            return Err(why.into());
        }
        let mut taken = Vec::new();
        match tags {
            Some(tags) => taken.extend(tags.iter().filter_map(|&tag| deliveries.unacked.take_one(tag))),
            None => drop(deliveries.unacked.take_through(0, |run| taken.push(run))),
        }
        let messages = taken.iter().map(|run| u64::from(run.count)).sum();
        for run in taken {
            consuming.settle(client, deliveries, &run, verdict);
        }
        consuming.flush(client);
        if deliveries.unacked.count() == 0 {
            consuming.forget_deadline(client);
        }
        if messages > 0 {
            consuming.until_handled(client).wait();
            client.broker.services().sync()?;
        }
        Ok(messages)
    }

    /// Returns which of the wanted messages this lease holds.
    pub fn held(&self, wanted: &Wanted) -> Vec<HeldRun> {
        self.deliveries.held(wanted, std::iter::empty())
    }

    /// The user who took them.
    pub fn user(&self) -> &str {
        &self.client.identity.user
    }

    /// Whether no message is left to settle.
    pub fn is_settled(&self) -> bool {
        self.deliveries.unacked.count() == 0
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let held = Vec::new();
        self.consuming.release(&self.client, &mut self.deliveries, held, Return::Released);
        self.consuming.forget_deadline(&self.client);
    }
}

/// Waits until a client is woken. Returns false if its queue lacks a majority, or has not answered in time.
fn wait_for_queue(client: &Client, queue: &QueueHandle) -> bool {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE && client.broker.minority_of(queue).is_none() {
        if client.waker().wait_at_most(MAJORITY_CHECK) {
            return true;
        }
    }
    false
}

/// Empties a client's inbox. Returns why its deliveries are void, where a connection would be closed.
fn take_closing(client: &Client) -> Option<BrokerError> {
    let mut inbox = Inbox::default();
    client.waker().take(&mut inbox);
    inbox.close.map(|why| *why)
}

fn row(position: u64, run: &Run, left: u64) -> Option<GotRow> {
    let record = run.chunk.record_at(run.offset)?;
    let (first, last) = (run.first_seq, run.last_seq());
    let ready = MessageRun { first, last, redelivered: run.redelivered, delayed_until_ms: None };
    let message = browse::row(position, first, &ready, &record, usize::MAX);
    Some(GotRow { message, message_count: left })
}

#[cfg(test)]
mod tests {
    use posthouse_model::queue_kind::QueueKind;
    use posthouse_node::actions::messages::send::Published;
    use posthouse_node::broker::declare::{DeleteIf, QueueDeclaration};
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker, send};
    use posthouse_queue::removal::removed::Reason;

    use super::*;
    use crate::actions::convert::convert;

    fn bodies(rows: &[GotRow]) -> Vec<(&str, bool, u64)> {
        rows.iter()
            .map(|row| (&*row.message.content.payload, row.message.redelivered, row.message_count))
            .collect()
    }

    #[test]
    fn messages_are_unchanged_until_they_are_acknowledged() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let declaration = QueueDeclaration { name: "q".into(), ..QueueDeclaration::default() };
        let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
        let sent = [&b"a"[..], b"b", b"c"];
        let published = send(&broker, ("", "q"), &sent).unwrap();
        assert_eq!(published, Published { messages: 3, refused: None });
        for _ in 0..2 {
            let rows = get(&broker, "/", "q", 2, None).unwrap();
            assert_eq!(bodies(&rows), [("a", false, 2), ("b", false, 1)]);
        }
        assert_eq!(queue.lock().counters.delivered, 0);
        let taken = get(&broker, "/", "q", 2, Some(Verdict::Acknowledge)).unwrap();
        assert_eq!(bodies(&taken), [("a", false, 2), ("b", false, 1)]);
        let state = queue.lock();
        assert_eq!((state.machine.ready(), state.machine.unacked()), (1, 0));
        drop(state);
        // Its client has gone.
        drop(begin_get(&broker, "/", "q", 1, Some(Verdict::Acknowledge)).unwrap());
        assert_eq!(bodies(&get(&broker, "/", "q", 1, None).unwrap()), [("c", true, 0)]);
    }

    #[test]
    fn lease_requeues_unsettled_messages() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let declaration = QueueDeclaration { name: "q".into(), ..QueueDeclaration::default() };
        let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
        send(&broker, ("", "q"), &[b"a", b"b", b"c"]).unwrap();
        let mut lease = Lease::new(operator(&broker, "/").unwrap());
        let tags: Vec<u64> = lease.take("q", 10).unwrap().iter().map(|(tag, _)| *tag).collect();
        assert_eq!(tags, [1, 2, 3]);
        assert_eq!(lease.settle(Some(&[2, 9]), Verdict::Acknowledge).unwrap(), 1);
        assert!(!lease.is_settled());
        drop(lease);
        let left = get(&broker, "/", "q", 10, None).unwrap();
        assert_eq!(bodies(&left), [("a", true, 1), ("c", true, 0)]);
        assert_eq!(queue.lock().machine.unacked(), 0);
    }

    #[test]
    fn totals_keep_all_events_of_deleted_queues_and_virtual_hosts() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let use_queue = || {
            let declaration = QueueDeclaration { name: "q".into(), ..QueueDeclaration::default() };
            broker.declare_queue(&vhost, declaration, 1).unwrap();
            send(&broker, ("", "q"), &[b"a", b"b"]).unwrap();
            get(&broker, "/", "q", 2, Some(Verdict::Acknowledge)).unwrap();
        };
        let delete_queue = || broker.delete_queue(&vhost, "q", DeleteIf::default(), None).unwrap();
        let statistics = posthouse_statistics::Statistics::default();
        let sampled = || {
            let sample = statistics.sample(&broker);
            let acknowledged = sample.totals().deliveries[0][QueueKind::Classic as usize].ack;
            assert_eq!(sample.messages.counts.ack, acknowledged);
            acknowledged
        };
        use_queue();
        delete_queue();
        assert_eq!(sampled(), 2, "a queue that no sample had");
        use_queue();
        assert_eq!(sampled(), 4);
        use_queue();
        delete_queue();
        assert_eq!(sampled(), 6, "events after the queue's last sample");
        use_queue();
        broker.delete_vhost("/");
        assert_eq!([sampled(), sampled()], [8, 8]);
    }

    #[test]
    fn events_stay_with_the_type_that_their_queue_had() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let declaration = QueueDeclaration { name: "q".into(), durable: true, ..QueueDeclaration::default() };
        broker.declare_queue(&vhost, declaration, 1).unwrap();
        let take = |count, verdict| {
            send(&broker, ("", "q"), &vec![&b"a"[..]; count]).unwrap();
            get(&broker, "/", "q", count, Some(verdict)).unwrap();
        };
        let statistics = posthouse_statistics::Statistics::default();
        let sampled = || {
            let totals = statistics.sample(&broker).totals();
            [QueueKind::Classic, QueueKind::Quorum].map(|kind| {
                (totals.deliveries[0][kind as usize].get, totals.kinds[kind as usize].counts.removed.rejected)
            })
        };
        take(2, Verdict::Acknowledge);
        assert_eq!(sampled(), [(2, 0), (0, 0)]);
        convert(&broker, "/", "q", QueueKind::Quorum).unwrap();
        assert_eq!(sampled(), [(2, 0), (0, 0)]);
        take(3, Verdict::Reject(Reason::Rejected));
        broker.delete_queue(&vhost, "q", DeleteIf::default(), None).unwrap();
        assert_eq!([sampled(), sampled()], [[(2, 0), (3, 3)]; 2]);
    }
}
