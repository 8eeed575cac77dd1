//! The requests that any node takes for a log, and passes on to its leader.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::args::streams::StreamOffset;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::limits::Kind;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Ends, Log, LogError, LogResult, Turn};
use crate::broker::Broker;
use crate::cluster::requests::format::decode;
use crate::cluster::requests::relay::{CallError, CallResult, Command, ELECTION_TIME, LeaderCall, request};
use crate::cluster::requests::serving::register;
use crate::session::permissions::Readable;

/// A request for the leader of a stream. Each may be repeated.
#[derive(Serialize, Deserialize)]
struct LogRequest {
    vhost: String,
    stream: u64,
    operation: Operation,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Ends,
    Arrival { ms: u64 },
    StoreOffset { name: Vec<u8>, next: Seq },
    StoredOffset { name: Vec<u8> },
    PublishingId { name: Vec<u8> },
    Begin { producer: u64, epoch: u16, serial: u64 },
    End { producer: u64, epoch: u16, serial: u64, commits: bool },
}

/// The answer to a [`LogRequest`].
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Ends(Ends),
    Number(Option<u64>),
    Done,
    Deleted,
    Fenced,
    TooManyNames,
}

impl Command for LogRequest {
    const NAME: &str = "log";
    const PATIENCE: Duration = ELECTION_TIME;
    const IS_BULKY: bool = false;
    type Output = Answer;
}

impl LogRequest {
    /// Carries it out, and blocks until it is safe.
    fn run(self, broker: &Arc<Broker>) -> CallResult<Answer> {
        let vhost = broker.vhost(&self.vhost).map_err(|_| CallError::NotLeader)?;
        // The other node may know a declaration that this one does not.
        let found = broker.find_in_cluster(|| vhost.present_queue(QueueId(self.stream)));
        let queue = found.map_err(|_| CallError::NotLeader)?;
        let Some(log) = queue.and_then(|queue| Log::of(broker, &vhost, queue)) else {
            return Ok(Answer::Deleted);
        };
        match log.carry_out(self.operation).wait() {
            Ok(answer) => Ok(answer),
            Err(LogError::Deleted) => Ok(Answer::Deleted),
            Err(LogError::Fenced) => Ok(Answer::Fenced),
            Err(LogError::TooManyNames) => Ok(Answer::TooManyNames),
            Err(_) => Err(CallError::NotLeader),
        }
    }
}

impl Readable<Log> {
    /// The offset of the first message that has arrived at `ms` or later, in milliseconds since the Unix epoch.
    pub fn find_arrival(&self, ms: u64) -> Reply<LogResult<Option<Seq>>> {
        self.relay(Operation::Arrival { ms }).map(number)
    }

    /// Stores the offset of the next message to read under a name of 1 to 255 bytes. That goes on if the reply is
    /// dropped, and precedes this node's later requests for offsets.
    pub fn store_offset(&self, name: &[u8], next: Seq) -> Reply<LogResult<()>> {
        self.relay(Operation::StoreOffset { name: name.to_vec(), next }).map(|answer| answer.map(drop))
    }

    /// The offset that is stored under a name.
    pub fn stored_offset(&self, name: &[u8]) -> Reply<LogResult<Option<Seq>>> {
        self.relay(Operation::StoredOffset { name: name.to_vec() }).map(number)
    }

    /// The highest publishing id of the publisher with this name. The reply comes when its message is safe.
    pub fn publishing_id(&self, name: &[u8]) -> Reply<LogResult<Option<u64>>> {
        self.relay(Operation::PublishingId { name: name.to_vec() }).map(number)
    }
}

impl Log {
    /// The stream's offsets.
    pub fn fetch_ends(&self) -> Reply<LogResult<Ends>> {
        self.relay(Operation::Ends).map(|answer| match answer? {
            Answer::Ends(ends) => Ok(ends),
            _ => Err(LogError::NotLeader),
        })
    }

    /// Lets a producer append transactional batches.
    pub fn begin_transaction(&self, Turn { producer, epoch, serial }: Turn) -> Reply<LogResult<()>> {
        self.relay(Operation::Begin { producer, epoch, serial }).map(|answer| answer.map(drop))
    }

    /// Commits or aborts a transaction. The decision must be stored already: readers see it before the reply comes.
    pub fn end_transaction(
        &self,
        Turn { producer, epoch, serial }: Turn,
        commits: bool,
    ) -> Reply<LogResult<()>> {
        self.relay(Operation::End { producer, epoch, serial, commits }).map(|answer| answer.map(drop))
    }

    fn carry_out(&self, operation: Operation) -> Reply<LogResult<Answer>> {
        match operation {
            Operation::Ends => Reply::ready(self.ends().map(Answer::Ends)),
            Operation::Arrival { ms } => {
                let log = self.clone();
                Reply::new(async move {
                    let found =
                        log.search(StreamOffset::Since(ms), Seq::MAX, ms, |it| it.received_ms()).await?;
                    Ok(Answer::Number(found.map(|(seq, _)| seq)))
                })
            }
            Operation::StoreOffset { name, next } => self.change(|stream, _| {
                let ledger = self.vhost.ledger();
                if stream.stored_offset(&name).is_none() {
                    ledger.admit(Kind::StreamOffsets, name.len()).map_err(|_| LogError::TooManyNames)?;
                }
                let stored = stream
                    .store_offset(&name, next)
                    .inspect_err(|_| ledger.note_refused(Kind::StreamOffsets));
                stored.map(|()| Answer::Done).map_err(|_| LogError::TooManyNames)
            }),
            Operation::StoredOffset { name } => {
                self.change(|it, _| Ok(Answer::Number(it.stored_offset(&name))))
            }
            Operation::PublishingId { name } => {
                self.change(|it, _| Ok(Answer::Number(it.publishing_id(&name))))
            }
            Operation::Begin { producer, epoch, serial } => self.change(|stream, _| {
                stream.begin_transaction(Turn { producer, epoch, serial }, now_ms())?;
                Ok(Answer::Done)
            }),
            Operation::End { producer, epoch, serial, commits } => self.change(|stream, wakes| {
                stream.end_transaction(Turn { producer, epoch, serial }, commits, now_ms(), wakes);
                Ok(Answer::Done)
            }),
        }
    }

    fn relay(&self, operation: Operation) -> Reply<LogResult<Answer>> {
        let is_ordered = matches!(operation, Operation::StoreOffset { .. } | Operation::StoredOffset { .. });
        let lines = &self.broker.logs.offset_requests;
        let must_relay = || {
            self.reign() == Err(LogError::NotLeader) || is_ordered && lines.has_line(self.queue.lasting_id())
        };
        let Some(requests) = self.broker.requests.get().filter(|_| must_relay()) else {
            return self.carry_out(operation);
        };
        let command =
            LogRequest { vhost: self.vhost.name().to_string(), stream: self.queue.lasting_id().0, operation };
        let call = LeaderCall::new(requests, &self.vhost, &self.queue);
        let (place, log) = (is_ordered.then(|| lines.join(self.queue.lasting_id())), self.clone());
        let (answer, answered) = oneshot::channel();
        requests.spawn(async move {
            let (earlier, done) = place.unzip();
            if let Some(earlier) = earlier.flatten() {
                // Nothing is ever sent.
                let _ = earlier.await;
            }
            let (_, result) = call.send(request(&command), LogRequest::PATIENCE).await;
            if done.is_some() {
                log.broker.logs.offset_requests.leave(log.queue.lasting_id());
            }
            // Nobody may be waiting.
            let _ = answer.send(decode::<Answer>(result));
        });
        Reply::new(async move {
            match answered.await {
                Ok(Ok(Answer::Deleted)) => Err(LogError::Deleted),
                Ok(Ok(Answer::Fenced)) => Err(LogError::Fenced),
                Ok(Ok(Answer::TooManyNames)) => Err(LogError::TooManyNames),
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(_)) | Err(_) => Err(LogError::NotLeader),
            }
        })
    }
}

fn number(answer: LogResult<Answer>) -> LogResult<Option<u64>> {
    match answer? {
        Answer::Number(number) => Ok(number),
        _ => Err(LogError::NotLeader),
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    super::surveying::serve_commands(broker);
    register(broker, LogRequest::NAME, |broker, request: LogRequest, _| request.run(broker));
}
