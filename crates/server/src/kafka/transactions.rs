//! The requests of idempotent and transactional producers. A user needs the permission to write to the queue that has
//! the name of the transactional id.

use posthouse_kafka::groups::{Caller, Partition};
use posthouse_kafka::table::MAX_NAME_BYTES;
use posthouse_kafka::transactions::{Participant, Producer};
use posthouse_kafka::{ErrorCode, Reader, WireError};
use posthouse_node::random::Random;
use posthouse_node::session::permissions::Operation;

use super::context::{Answer, Context, Halt};
use super::coordinator::Streams;
use super::groups::offsets::{Commits, commit, read_commits};
use super::groups::{Found, partition, read_caller, write_codes};

/// No producer has it.
const UNKNOWN_PRODUCER: Producer = Producer { id: u64::MAX, epoch: 0 };

impl Context<'_> {
    /// Checks the permission for a transactional id, and finds its coordinator on this node.
    fn transaction_coordinator(&mut self, name: &str) -> Result<Found, Halt> {
        Ok(self.may_transact(name)?.and_then(|()| self.kafka.coordinators.of(&self.client.vhost, name)))
    }

    fn may_transact(&mut self, name: &str) -> Result<Result<(), ErrorCode>, Halt> {
        let is_allowed = self.may(Operation::Transact, name)?;
        Ok(is_allowed.then_some(()).ok_or(ErrorCode::TransactionalIdAuthorizationFailed))
    }
}

/// Ids are random, because a counter would repeat itself after a backup is restored.
fn new_producer_id() -> u64 {
    Random::seeded().next_number() >> 1
}

fn read_producer(request: &mut Reader<'_>) -> Result<Producer, WireError> {
    Ok(Producer::read(request)?.unwrap_or(UNKNOWN_PRODUCER))
}

/// The code for a client that may be too old to know [`ErrorCode::ProducerFenced`].
fn code_for(knows_fenced: bool, code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::ProducerFenced && !knows_fenced { ErrorCode::InvalidProducerEpoch } else { code }
}

pub(super) fn init_producer_id(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let name = request.nullable_string()?;
    let terms = (request.i32()?, request.since(3, None, Producer::read)?);
    let mut first_attempt = None;
    if let Some(name) = name {
        let found = context.transaction_coordinator(name)?;
        let begun = init(&found, name, terms);
        if matches!(begun, Ok(_) | Err(ErrorCode::ConcurrentTransactions)) {
            context.client.audit("init_transactions", name);
        }
        first_attempt = Some((name.to_owned(), found, begun));
    }
    let producer = async move {
        let Some((name, found, mut begun)) = first_attempt else {
            return Ok(Producer { id: new_producer_id(), epoch: 0 });
        };
        let coordinator = found.clone()?;
        if begun == Err(ErrorCode::ConcurrentTransactions) {
            coordinator.until_complete(&name).await;
            begun = init(&found, &name, terms);
        }
        coordinator.until_safe().await.and(begun)
    };
    context.answer_with(producer, |writer, producer| {
        let code = code_for(writer.version() >= 4, ErrorCode::of(&producer));
        let (id, epoch) = producer.map_or((-1, -1), |producer| (producer.id as i64, producer.epoch as i16));
        writer.throttle_time(0).error(code).i64(id).i16(epoch);
    })
}

fn init(found: &Found, name: &str, terms: (i32, Option<Producer>)) -> Result<Producer, ErrorCode> {
    found.clone()?.run(|machines, now| machines.transactions.init(name, terms, new_producer_id(), now))
}

/// Adds participants to a transaction now. The result has a code for each when all of them have been told.
fn add(
    found: Found,
    (name, producer): (&str, Producer),
    participants: Vec<Participant>,
) -> impl Future<Output = Vec<ErrorCode>> + Send + use<> {
    let added = found.and_then(|coordinator| {
        let added =
            coordinator.run(|machines, now| machines.transactions.add(name, producer, &participants, now));
        added.map(|transaction| (coordinator, transaction))
    });
    async move {
        let codes = match added {
            Ok((coordinator, transaction)) => coordinator.begin(transaction, &participants).await,
            Err(code) => Err(code),
        };
        codes.unwrap_or_else(|code| vec![code; participants.len()])
    }
}

pub(super) fn add_partitions_to_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, producer) = (request.string()?, read_producer(request)?);
    let topics = request.structs(|request| {
        let topic = request.string()?;
        request.array(|request| Ok(partition(topic, request.i32()?)))
    })?;
    let mut partitions: Vec<Partition> = topics.into_iter().flatten().collect();
    partitions.sort_unstable();
    partitions.dedup();
    let found = context.transaction_coordinator(name)?;
    let topics: Vec<_> =
        partitions.iter().map(|partition| &partition.topic).filter(|_| found.is_ok()).collect();
    let allowed = context.may_each(Operation::PrepareToPublish, &topics)?;
    let mut streams = Streams::new(&context.client.broker, &context.client.vhost);
    let checked = partitions.iter().enumerate().map(|(place, partition)| {
        found.as_ref().map_err(|code| *code)?;
        let log =
            allowed[place].then(|| streams.find(partition)).ok_or(ErrorCode::TopicAuthorizationFailed)?;
        Ok(Participant::Stream(log.ok_or(ErrorCode::UnknownTopicOrPartition)?.name().to_owned()))
    });
    let checked: Vec<Result<_, ErrorCode>> = checked.collect();
    let added =
        checked.iter().cloned().collect::<Result<_, _>>().ok().map(|all| add(found, (name, producer), all));
    let codes = async move {
        match added {
            Some(added) => added.await,
            None => {
                checked.into_iter().map(|it| it.err().unwrap_or(ErrorCode::OperationNotAttempted)).collect()
            }
        }
    };
    context.answer_with(codes, |writer, codes: Vec<ErrorCode>| {
        let knows_fenced = writer.version() >= 2;
        let codes = partitions.into_iter().zip(codes.into_iter().map(|code| code_for(knows_fenced, code)));
        write_codes(writer.throttle_time(0), &codes.collect::<Vec<_>>());
    })
}

pub(super) fn add_offsets_to_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, producer, group) = (request.string()?, read_producer(request)?, request.string()?);
    let mut found = context.transaction_coordinator(name)?;
    if !context.may(Operation::UseGroup, group)? {
        found = found.and(Err(ErrorCode::GroupAuthorizationFailed));
    }
    if !(1..=MAX_NAME_BYTES).contains(&group.len()) {
        found = found.and(Err(ErrorCode::InvalidGroupId));
    }
    let added = add(found, (name, producer), vec![Participant::Group(group.to_owned())]);
    context.answer_with(added, |writer, codes| {
        let code = code_for(writer.version() >= 2, codes[0]);
        writer.throttle_time(0).error(code);
    })
}

/// It goes to the coordinator of the group.
pub(super) fn txn_offset_commit(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, group, producer) = (request.string()?, request.string()?, read_producer(request)?);
    let caller = request.since(3, Caller::OUTSIDER, |request| read_caller(request, 3))?;
    let has_epoch = request.version() >= 2;
    let offsets = read_commits(request, has_epoch, false)?;
    let found = context.may_transact(name)?.and(context.group_coordinator(group)?);
    commit(
        context,
        found,
        Commits { group, caller, producer: Some(producer), retention_ms: None, offsets },
        0,
    )
}

pub(super) fn end_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, producer, is_commit) = (request.string()?, read_producer(request)?, request.bool()?);
    let decided = context.transaction_coordinator(name)?.and_then(|coordinator| {
        coordinator.run(|machines, now| machines.transactions.end(name, producer, is_commit, now))?;
        Ok((coordinator, name.to_owned()))
    });
    let ended = async move {
        let (coordinator, name) = decided?;
        // Then readers see the records and offsets, and the next transaction can begin without a retry.
        coordinator.until_complete(&name).await;
        coordinator.until_safe().await
    };
    context.answer_with(ended, |writer, ended| {
        let code = code_for(writer.version() >= 2, ErrorCode::of(&ended));
        writer.throttle_time(0).error(code);
    })
}
