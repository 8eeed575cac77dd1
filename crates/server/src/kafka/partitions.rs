//! Finding the partitions that a request names, and Kafka's codes for what goes wrong with them.

use std::collections::{HashMap, HashSet};

use posthouse_kafka::batch::Refusal;
use posthouse_kafka::{ErrorCode, Reader, Uuid, WireError};
use posthouse_model::errors::{BrokerError, ErrorKind, Permission, ResourceKind};
use posthouse_node::log::{Ends, Log, LogError};
use posthouse_node::session::client::Client;

use super::context::{Context, Halt};

/// The partitions that a request names, each with what it asks of it.
pub(super) type Readable<T> = ByTopic<String, Result<(Log, T), ErrorCode>>;

/// The topics of a request: each name with its partitions, which have their number and what is asked of them.
pub(super) type ByTopic<N, T> = Vec<(N, Vec<(i32, T)>)>;

/// Reads the topics of a request. `read` gets the fields that follow the number of a partition.
pub(super) fn read_by_topic<'a, T>(
    request: &mut Reader<'a>,
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, WireError>,
) -> Result<ByTopic<&'a str, T>, WireError> {
    request.structs(|topic| Ok((topic.string()?, topic.structs(|it| Ok((it.i32()?, read(it)?)))?)))
}

/// Finds partitions, and remembers those of existing topics until the virtual host changes.
#[derive(Debug, Default)]
pub(super) struct Topics {
    epoch: u64,
    known: HashMap<Box<str>, Vec<Option<Log>>>,
}

impl Topics {
    /// Returns a partition, or the code for one that does not exist.
    pub(super) fn find(&mut self, client: &Client, topic: &str, partition: i32) -> Result<&Log, ErrorCode> {
        let epoch = client.vhost.epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.known.clear();
        }
        if !self.known.contains_key(topic)
            && let Some(logs) = Log::partitions(&client.broker, &client.vhost, topic)
        {
            self.known.insert(topic.into(), logs);
        }
        let found = || self.known.get(topic)?.get(usize::try_from(partition).ok()?)?.as_ref();
        found().ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    /// Finds each partition that a request names, if the user may read it. A user without any permission for a topic
    /// does not learn whether it exists. A partition that is named again is refused: it has one reader, and each
    /// mention could cost a search.
    pub(super) fn find_readable<T>(
        &mut self,
        context: &mut Context<'_>,
        asked: ByTopic<&str, T>,
    ) -> Result<Readable<T>, Halt> {
        let mut found = Vec::with_capacity(asked.len());
        for (topic, partitions) in asked {
            let find = |(number, what)| {
                (number, self.find(context.client, topic, number).map(|log| (log.clone(), what)))
            };
            found.push((topic.to_owned(), partitions.into_iter().map(find).collect::<Vec<_>>()));
        }
        let logs = found.iter().flat_map(|(_, partitions)| partitions).filter_map(|(_, it)| it.as_ref().ok());
        let names: Vec<_> = logs.map(|(log, _)| log.name()).collect();
        let mut is_readable = context.may_each(Permission::Read, ResourceKind::Queue, &names)?.into_iter();
        let lacks_any = |partitions: &[(i32, Result<_, _>)]| partitions.iter().any(|(_, it)| it.is_err());
        let lacking: Vec<_> = found.iter().filter(|(_, it)| lacks_any(it)).map(|(topic, _)| topic).collect();
        let mut is_described = context.may_describe(&lacking)?.into_iter();
        let mut seen = HashSet::new();
        for (_, partitions) in &mut found {
            let may_know = lacks_any(partitions) && is_described.next() == Some(true);
            for (_, partition) in partitions {
                let is_allowed = if partition.is_ok() { is_readable.next() == Some(true) } else { may_know };
                if !is_allowed {
                    *partition = Err(ErrorCode::TopicAuthorizationFailed);
                } else if partition.as_ref().is_ok_and(|(log, _)| !seen.insert(log.id())) {
                    *partition = Err(ErrorCode::InvalidRequest);
                }
            }
        }
        Ok(found)
    }
}

/// Returns the id of a topic with these partitions. A topic that is created again has another.
pub(super) fn topic_id(partitions: &[Option<Log>]) -> Uuid {
    // Kafka reserves the ids whose first half is zero.
    let first = partitions.iter().flatten().next().map_or(0, |log| log.id().0);
    (u128::from(u64::from_be_bytes(*b"Posthous")) << 64 | u128::from(first)).to_be_bytes()
}

/// Returns the offsets of a partition for a client that knows this epoch of its leader, or -1. A later epoch shows that
/// this node was deposed unawares. Its end is then outdated, and would make the consumer reset its position.
pub(super) fn ends_of(log: &Log, known_epoch: i32) -> Result<Ends, ErrorCode> {
    let ends = log.ends().map_err(|error| code_of(&error))?;
    match log.partition_epoch() {
        Some(epoch) if known_epoch > epoch => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(ends),
    }
}

/// Returns the code for an error of a partition.
pub(super) fn code_of(error: &LogError) -> ErrorCode {
    match error {
        LogError::NotLeader => ErrorCode::NotLeaderOrFollower,
        LogError::Deleted => ErrorCode::UnknownTopicOrPartition,
        LogError::OutOfSequence => ErrorCode::OutOfOrderSequenceNumber,
        LogError::Fenced => ErrorCode::InvalidProducerEpoch,
        LogError::TooManyNames => ErrorCode::PolicyViolation,
        LogError::Refused(error) => refusal_of(error).code,
    }
}

/// Returns what a producer is told when the broker refuses its batch.
pub(super) fn refusal_of(error: &BrokerError) -> Refusal {
    let code = match (error, error.kind()) {
        (BrokerError::MessageTooLarge { .. } | BrokerError::HeadersTooLarge { .. }, _) => {
            ErrorCode::MessageTooLarge
        }
        (BrokerError::InvalidBody { .. }, _) | (_, ErrorKind::Invalid) => ErrorCode::InvalidRecord,
        (_, ErrorKind::NotFound) => ErrorCode::UnknownTopicOrPartition,
        (_, ErrorKind::Refused) => ErrorCode::TopicAuthorizationFailed,
        (_, ErrorKind::Closed) => ErrorCode::NotLeaderOrFollower,
        (_, ErrorKind::Conflict | ErrorKind::Limit) => ErrorCode::PolicyViolation,
    };
    Refusal::new(code, error)
}
