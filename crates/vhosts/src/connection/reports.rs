//! What a listing asks a session, and what the session answers.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use posthouse_model::field::FieldTable;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_queue::delivery::consumers::ConsumerId;

use crate::connection::channel_counts::ChannelCounts;
use crate::connection::info::ConnectionInfo;
use crate::connection::stream_reports::StreamReport;

/// A request for a session's state, with the channel for the response.
#[derive(Clone, Debug)]
pub struct ReportRequest {
    /// Takes the session's report.
    pub answers: mpsc::Sender<SessionReport>,
    /// The messages for which the session must report whether it holds them.
    pub wanted: Option<Arc<Wanted>>,
}

impl ReportRequest {
    /// Sends the response. The requester may have timed out.
    pub fn send(&self, report: SessionReport) {
        let _ = self.answers.send(report);
    }
}

/// Messages of a queue whose consumers are looked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// Their queue.
    pub queue: QueueId,
    /// Their numbers, ascending.
    pub numbers: Vec<Seq>,
}

impl Wanted {
    /// Whether one of them is among `first..=last`.
    pub fn has_any(&self, first: Seq, last: Seq) -> bool {
        let next = self.numbers.partition_point(|&number| number < first);
        self.numbers.get(next).is_some_and(|&number| number <= last)
    }
}

/// Consecutive unacknowledged messages that were delivered together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldRun {
    /// The first one's number.
    pub first: Seq,
    /// The last one's number.
    pub last: Seq,
    /// The consumer that got them; none if there was none, or it has ended.
    pub consumer_tag: Option<Arc<str>>,
    /// When they were delivered, by [`crate::clock::uptime_ms`], to the second.
    pub delivered_ms: u64,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
}

/// A holder of unacknowledged messages that has no session to query, such as HTTP leases.
pub trait LeaseHolder: std::fmt::Debug + Send + Sync {
    /// Returns the leases that hold any of these messages.
    fn lent(&self, wanted: &Wanted) -> Vec<Leased>;
}

/// Messages leased to a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leased {
    /// The user.
    pub user: String,
    /// Time until they are requeued.
    pub left: Duration,
    /// The messages.
    pub runs: Vec<HeldRun>,
}

/// A session's response.
#[derive(Debug)]
pub struct SessionReport {
    /// Which connection it is.
    pub info: Arc<ConnectionInfo>,
    /// Its open channels, in order of numbers.
    pub channels: Vec<ChannelReport>,
    /// Its consumers.
    pub consumers: Vec<ConsumerReport>,
}

/// A channel, now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChannelReport {
    /// Its number.
    pub number: u16,
    /// In transactional mode.
    pub transactional: bool,
    /// In confirm mode.
    pub confirm: bool,
    /// Consumers.
    pub consumers: u32,
    /// Deliveries neither acknowledged nor held by a transaction.
    pub unacknowledged: u64,
    /// Publishes that a transaction holds.
    pub uncommitted: u64,
    /// Acknowledgements that a transaction holds, one for each delivery.
    pub acks_uncommitted: u64,
    /// Publishes not yet confirmed.
    pub unconfirmed: u64,
    /// Prefetch limit of new consumers; 0 for no limit.
    pub prefetch: u16,
    /// Prefetch of all its consumers together; 0 for any number.
    pub prefetch_global: u16,
    /// Which of the wanted messages it has.
    pub held: Vec<HeldRun>,
    /// Its messages.
    pub counts: ChannelCounts,
    /// What it has in the stream protocol.
    pub streams: StreamReport,
    /// The columns that only the listing of its protocol has, by name.
    pub protocol_columns: Vec<(&'static str, serde_json::Value)>,
}

/// A consumer, as its session knows it.
#[derive(Clone, PartialEq, Debug)]
pub struct ConsumerReport {
    /// Its identity at its queue.
    pub id: ConsumerId,
    /// Its channel.
    pub channel: u16,
    /// Its tag.
    pub tag: String,
    /// Whether its deliveries are to be acknowledged.
    pub ack_required: bool,
    /// How many may be outstanding; 0 for any number.
    pub prefetch: u16,
    /// Milliseconds it has to acknowledge a delivery, if the consumer sets its own timeout.
    pub timeout_ms: Option<u64>,
    /// As the client sent them.
    pub arguments: FieldTable,
}
