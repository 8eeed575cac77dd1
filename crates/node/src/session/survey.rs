//! Queries sessions for state that only they have: a listing puts a request into every inbox and waits for the
//! responses.
//!
//! No counters are maintained for this between listings.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use posthouse_model::field::FieldTable;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::delivery::consumers::ConsumerId;

use crate::session::channel_counts::ChannelCounts;
use crate::session::connections::{ConnectionInfo, Connections};
use crate::session::stream_reports::StreamReport;

/// How long sessions are waited for. They never block, so they answer at once unless the machine is very busy.
const PATIENCE: Duration = Duration::from_secs(10);

/// Interval of the check for sessions that ended instead of responding.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// A request for a session's state, with the channel for the response.
#[derive(Clone, Debug)]
pub struct ReportRequest {
    answers: mpsc::Sender<SessionReport>,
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

/// Queries the open sessions of these connections. Returns the responses, oldest connection first. Blocks until each
/// session has responded or ended. The error is how many did neither within ten seconds.
pub fn ask(
    connections: &Connections,
    which: impl Fn(&ConnectionInfo) -> bool,
    wanted: Option<Arc<Wanted>>,
) -> Result<Vec<SessionReport>, usize> {
    let (sender, answers) = mpsc::channel();
    let asker = ReportRequest { answers: sender, wanted };
    let mut missing = HashSet::new();
    for info in connections.list().into_iter().filter(|info| which(info)) {
        missing.insert(info.id);
        info.waker.ask(asker.clone());
    }
    await_reports(connections, &answers, missing)
}

/// Waits for the reports of these connections, as [`ask`] says.
fn await_reports(
    connections: &Connections,
    answers: &mpsc::Receiver<SessionReport>,
    mut missing: HashSet<u64>,
) -> Result<Vec<SessionReport>, usize> {
    let deadline = Instant::now() + PATIENCE;
    let mut reports = Vec::with_capacity(missing.len());
    while !missing.is_empty() {
        match answers.recv_timeout(LOOK_AGAIN) {
            Ok(report) => {
                missing.remove(&report.info.id);
                reports.push(report);
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                if Instant::now() >= deadline {
                    return Err(missing.len());
                }
                missing.retain(|&id| connections.contains(id));
            }
        }
    }
    reports.cold_sort_by_key(|report| report.info.id);
    Ok(reports)
}

#[cfg(test)]
mod tests {
    use crate::session::protocol::Protocol;
    use crate::session::survey::*;
    use crate::session::waker::Inbox;

    fn connect(connections: &Connections) -> Arc<ConnectionInfo> {
        let (id, name) = (connections.next_id(), "here -> there".to_owned());
        let info = Arc::new(ConnectionInfo::new(id, name, Protocol::Amqp091, "guest", "/"));
        connections.add(info.clone());
        info
    }

    /// Waits until a connection is queried, and returns the request.
    fn asked(info: &ConnectionInfo) -> ReportRequest {
        let mut inbox = Inbox::default();
        loop {
            info.waker.take(&mut inbox);
            if let Some(asker) = inbox.asked.pop() {
                return asker;
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn responses_are_ordered_by_age_and_omit_closed_sessions() {
        let connections = Connections::default();
        let [old, ended, young] = [connect(&connections), connect(&connections), connect(&connections)];
        let ids = std::thread::scope(|scope| {
            let survey = scope.spawn(|| ask(&connections, |_| true, None));
            for info in [&young, &old] {
                let report =
                    SessionReport { info: info.clone(), channels: Vec::new(), consumers: Vec::new() };
                asked(info).send(report);
            }
            drop(asked(&ended));
            connections.remove(ended.id);
            survey.join().unwrap().unwrap().iter().map(|report| report.info.id).collect::<Vec<_>>()
        });
        assert_eq!(ids, [old.id, young.id]);
    }
}
