//! Settled messages of one batch, gathered so that each queue is locked once.

use std::sync::Arc;

use posthouse_model::ids::{self, Seq};
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::removal::removed::Reason;
use posthouse_vhosts::connection::channel_counts::DeliveryCounts;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::streams::Outcome;

use crate::cluster::remote::{deliver, reading};
use crate::session::client::Client;
use crate::session::consuming::unacked::Outstanding;

/// A client's decision on deliveries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// They are acknowledged.
    Acknowledge,
    /// They are requeued.
    Return(Return),
    /// They are rejected for this reason.
    Reject(Reason),
}

impl Verdict {
    /// How the deliveries ended, in a word.
    pub(super) fn outcome(self) -> &'static str {
        match self {
            Self::Acknowledge => "acknowledged",
            Self::Return(_) => "returned",
            Self::Reject(_) => "rejected",
        }
    }
}

impl Outstanding {
    /// Sets headers of their messages, before they are returned or rejected. As in RabbitMQ only a quorum queue keeps
    /// them, but ActiveMQ's clients expect their cause of a failure in the dead letters of any queue.
    pub fn amend(&self, client: &Client, amendment: &Amendment) {
        let is_kept =
            self.queue.kind() == QueueKind::Quorum || client.is_of_activemq() && !self.queue.is_stream;
        if is_kept && !self.mark.is_copy() {
            deliver::amend(&client.broker, &self.queue, &[(self.first_seq, self.last_seq())], amendment);
        }
    }
}

/// How deliveries are settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum How {
    /// Acknowledged.
    Acknowledged,
    /// Rejected for this reason.
    Rejected(Reason),
    /// By a consumer whose offset its stream stores.
    Named(ConsumerId),
}

/// Ranges of a queue that are settled in one way.
#[derive(Debug)]
struct OfQueue {
    queue: Arc<QueueHandle>,
    how: How,
    ranges: Vec<(Seq, Seq)>,
}

impl OfQueue {
    fn removes(&self) -> bool {
        self.how == How::Acknowledged && !self.queue.is_stream && !self.ranges.is_empty()
    }
}

#[inline]
fn count_acknowledged(client: &Client, queue: &QueueHandle, ranges: &[(Seq, Seq)]) {
    let ack = ranges.iter().map(|(first, last)| last - first + 1).sum();
    client.count_deliveries(queue, DeliveryCounts { ack, ..DeliveryCounts::default() });
}

/// Ranges to settle per queue.
#[derive(Debug, Default)]
pub(crate) struct Settling {
    queues: Vec<OfQueue>,
    last: usize,
}

impl Settling {
    /// Adds a range. Neighbouring ranges become one.
    pub(super) fn add(&mut self, queue: &Arc<QueueHandle>, how: How, first: Seq, last: Seq) {
        let same = |entry: &OfQueue| Arc::ptr_eq(&entry.queue, queue) && entry.how == how;
        if !self.queues.get(self.last).is_some_and(same) {
            self.last = self.queues.iter().position(same).unwrap_or_else(|| {
                self.queues.push(OfQueue { queue: queue.clone(), how, ranges: Vec::new() });
                self.queues.len() - 1
            });
        }
        ids::join(&mut self.queues[self.last].ranges, first, last);
    }

    /// The acknowledgements that remove messages, by queue.
    pub(crate) fn removals(&self) -> impl Iterator<Item = (&Arc<QueueHandle>, &[(Seq, Seq)])> {
        self.queues.iter().filter(|entry| entry.removes()).map(|entry| (&entry.queue, &entry.ranges[..]))
    }

    /// Counts the [removals](Self::removals) and forgets them, because the caller has applied them.
    pub(crate) fn forget_removals(&mut self, client: &Client) {
        for OfQueue { queue, ranges, .. } in self.queues.extract_if(.., |entry| entry.removes()) {
            count_acknowledged(client, &queue, &ranges);
        }
    }

    /// Requeues the deliveries instead.
    pub(crate) fn roll_back(self, client: &Client) {
        for OfQueue { queue, how, ranges } in self.queues.iter().filter(|entry| !entry.ranges.is_empty()) {
            match *how {
                How::Named(consumer) => {
                    reading::settle(&client.broker, queue, consumer, ranges, Outcome::Requeued)
                }
                _ => deliver::requeue(&client.broker, queue, ranges, Return::Failed),
            }
        }
    }

    /// Applies the settlements to the queues and the log.
    pub(crate) fn flush(&mut self, client: &Client) {
        let broker = &client.broker;
        for OfQueue { queue, how, ranges } in &mut self.queues {
            if !ranges.is_empty() && !matches!(how, How::Rejected(_)) {
                count_acknowledged(client, queue, ranges);
            }
            match *how {
                _ if ranges.is_empty() => {}
                How::Acknowledged => deliver::settle(broker, queue, ranges),
                How::Rejected(reason) => deliver::reject(broker, queue, ranges, reason),
                How::Named(consumer) => {
                    reading::settle(broker, queue, consumer, ranges, Outcome::Settled);
                }
            }
            ranges.clear();
        }
        // One queue's entry keeps its memory for the next batch; a queue that was deleted must not be kept alive.
        if self.queues.len() > 1
            || self.queues.first().is_some_and(|entry| Arc::strong_count(&entry.queue) == 1)
        {
            self.queues.clear();
        }
        self.last = 0;
    }
}
