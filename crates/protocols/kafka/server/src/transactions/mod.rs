//! The requests of idempotent and transactional producers. A user needs the permission to write to the queue that has
//! the name of the transactional id.

mod enlisting;
pub(super) mod inspecting;
pub(super) mod markers;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use posthouse_kafka::groups::{Caller, Partition};
use posthouse_kafka::table::MAX_NAME_BYTES;
use posthouse_kafka::transactions::{Participant, Producer};
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::session::permissions::Operation;

use super::context::{Answer, Context, Halt};
use super::coordinator::{Claim, Streams, new_producer_id};
use super::groups::offsets::{Commits, commit, read_commits};
use super::groups::{Found, partition, read_caller, write_codes};
pub(super) use enlisting::{Enlisting, code_for_write};

/// No producer has it.
const UNKNOWN_PRODUCER: Producer = Producer { id: u64::MAX, epoch: 0 };

impl Context<'_> {
    /// Checks the permission for a transactional id, and finds its coordinator on this node.
    fn transaction_coordinator(&mut self, name: &str) -> Result<Found, Halt> {
        Ok(self.may_transact(name)?.and_then(|()| self.kafka.coordinators.of(&self.client.vhost, name)))
    }

    /// Keeps a transactional id from being forgotten until the connection ends or goes on with another id.
    fn hold(&mut self, found: &Found, name: &str) {
        if let Ok(coordinator) = found {
            *self.held_id = coordinator.look(|machines| machines.transactions.hold(name));
        }
    }

    fn may_transact(&mut self, name: &str) -> Result<Result<(), ErrorCode>, Halt> {
        let is_allowed = self.may(Operation::Transact, name)?;
        Ok(is_allowed.then_some(()).ok_or(ErrorCode::TransactionalIdAuthorizationFailed))
    }
}

fn write_producer(writer: &mut Writer, producer: Option<Producer>) -> &mut Writer {
    let (id, epoch) = producer.map_or((-1, -1), |producer| (producer.id as i64, producer.epoch as i16));
    writer.i64(id).i16(epoch)
}

fn check_group_name(group: &str) -> Result<(), ErrorCode> {
    (1..=MAX_NAME_BYTES).contains(&group.len()).then_some(()).ok_or(ErrorCode::InvalidGroupId)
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
    let timeout_ms = request.i32()?;
    let is_half_given = request.clone().since(3, false, |it| Ok((it.i64()? == -1) != (it.i16()? == -1)))?;
    let checked = if is_half_given { Err(ErrorCode::InvalidRequest) } else { Ok(()) };
    let terms = (timeout_ms, request.since(3, None, Producer::read)?);
    let mut first_attempt = None;
    if let Some(name) = name {
        let found = checked.and(context.transaction_coordinator(name)?);
        let is_too_long =
            i64::from(timeout_ms) > context.kafka.settings.max_transaction_timeout.as_millis() as i64;
        let found = if is_too_long { found.and(Err(ErrorCode::InvalidTransactionTimeout)) } else { found };
        let begun = init(&found, name, terms);
        context.hold(&found, name);
        if matches!(begun, Ok(_) | Err(ErrorCode::ConcurrentTransactions)) {
            context.client.audit("init_transactions", name);
        }
        first_attempt = Some((name.to_owned(), found, begun));
    }
    let producer = async move {
        let Some((name, found, mut begun)) = first_attempt else {
            return checked.map(|()| Producer { id: new_producer_id(), epoch: 0 });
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
        write_producer(writer.throttle_time(0).error(code), producer.ok());
    })
}

fn init(found: &Found, name: &str, terms: (i32, Option<Producer>)) -> Result<Producer, ErrorCode> {
    found.clone()?.run(|machines, now| machines.transactions.init(name, terms, new_producer_id(), now))
}

/// Enlists participants, and tells them. Returns a code for each.
async fn add(found: Found, claim: &Claim, participants: &[Participant]) -> Vec<ErrorCode> {
    let Ok(coordinator) = &found else { return vec![ErrorCode::of(&found); participants.len()] };
    let mut told = Vec::new();
    for (verdict, at) in coordinator.enlist(claim, participants).await.into_iter().zip(participants) {
        told.push(async move { coordinator.begin(verdict?, at).await });
    }
    join_all(told).await.iter().map(ErrorCode::of).collect()
}

/// From version 4 on it has several transactions, and may only ask. Kafka keeps these versions for its brokers.
pub(super) fn add_partitions_to_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let is_batch = request.version() >= 4;
    let asked = if is_batch { request.structs(read_addition)? } else { vec![read_addition(request)?] };
    let mut streams = Streams::known_to(context.client, asked.iter().flat_map(|(_, partitions)| partitions));
    // A transactional id counts once, because each addition stores all its participants.
    let mut additions = BTreeMap::new();
    for (claim, partitions) in asked {
        let found = context.transaction_coordinator(&claim.name)?;
        let checked = check_partitions(context, &mut streams, &found, &partitions)?;
        additions.insert(claim.name.clone(), async move {
            let all: Result<Vec<_>, _> = checked.iter().cloned().collect();
            let codes = match all {
                Ok(all) => add(found, &claim, &all).await,
                Err(_) => checked
                    .into_iter()
                    .map(|it| it.err().unwrap_or(ErrorCode::OperationNotAttempted))
                    .collect(),
            };
            (claim.name, partitions.into_iter().zip(codes).collect::<Vec<_>>())
        });
    }
    context.answer_with(join_all(additions.into_values()), move |writer, added| {
        writer.throttle_time(0);
        if is_batch {
            writer.error(ErrorCode::None);
            writer.structs(added, |writer, (name, codes)| write_codes(writer.string(&name), &codes));
            return;
        }
        for (_, mut codes) in added {
            codes.iter_mut().for_each(|(_, code)| *code = code_for(writer.version() >= 2, *code));
            write_codes(writer, &codes);
        }
    })
}

fn read_addition(request: &mut Reader<'_>) -> Result<(Claim, Vec<Partition>), WireError> {
    let (name, producer) = (request.string()?.to_owned(), read_producer(request)?);
    let adds = !request.since(4, false, Reader::bool)?;
    Ok((Claim { name, producer, adds }, read_partitions(request)?))
}

/// Reads topics with the numbers of their partitions. Repetitions count once.
fn read_partitions(request: &mut Reader<'_>) -> Result<Vec<Partition>, WireError> {
    let topics = request.structs(|request| {
        let topic = request.string()?;
        request.array(|request| Ok(partition(topic, request.i32()?)))
    })?;
    let mut partitions: Vec<Partition> = topics.into_iter().flatten().collect();
    partitions.sort_unstable();
    partitions.dedup();
    Ok(partitions)
}

fn check_partitions(
    context: &mut Context<'_>,
    streams: &mut Streams,
    found: &Found,
    partitions: &[Partition],
) -> Result<Vec<Result<Participant, ErrorCode>>, Halt> {
    let topics: Vec<_> =
        partitions.iter().map(|partition| &partition.topic).filter(|_| found.is_ok()).collect();
    let allowed = context.may_each(Operation::WriteTopic, &topics)?;
    let checked = partitions.iter().enumerate().map(|(place, partition)| {
        found.as_ref().map_err(|code| *code)?;
        let log =
            allowed[place].then(|| streams.find(partition)).ok_or(ErrorCode::TopicAuthorizationFailed)?;
        Ok(Participant::Stream(log.ok_or(ErrorCode::UnknownTopicOrPartition)?.name().to_owned()))
    });
    Ok(checked.collect())
}

pub(super) fn add_offsets_to_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, producer, group) = (request.string()?, read_producer(request)?, request.string()?);
    let mut found = context.transaction_coordinator(name)?;
    if !context.may(Operation::UseGroup, group)? {
        found = found.and(Err(ErrorCode::GroupAuthorizationFailed));
    }
    let found = found.and_then(|coordinator| check_group_name(group).map(|()| coordinator));
    let (claim, group) = (Claim { name: name.to_owned(), producer, adds: true }, group.to_owned());
    let added = async move { add(found, &claim, &[Participant::Group(group)]).await };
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
    let offsets = read_commits(context.client, request, has_epoch, false)?;
    let found = context.may_transact(name)?.and(context.group_coordinator(group)?);
    let found = found.and_then(|coordinator| check_group_name(group).map(|()| coordinator));
    let claim = Claim { name: name.to_owned(), producer, adds: request.version() >= 5 };
    commit(context, found, Commits { group, caller, claim: Some(claim), retention_ms: None, offsets }, 0)
}

pub(super) fn end_txn(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (name, producer, is_commit) = (request.string()?, read_producer(request)?, request.bool()?);
    let (found, name) = (context.transaction_coordinator(name)?, name.to_owned());
    context.hold(&found, &name);
    let ends_epoch = request.version() >= 5;
    let ended = async move {
        let coordinator = found?;
        let decided = coordinator.transact(&name, |all, now| match ends_epoch {
            true => all.end_epoch(&name, producer, is_commit, now),
            false => all.end(&name, producer, is_commit, now).map(|()| producer),
        });
        let next = decided.await?;
        // Then readers see the records and offsets, and the next transaction can begin without a retry.
        coordinator.until_complete(&name).await;
        coordinator.is_current().then_some(next).ok_or(ErrorCode::NotCoordinator)
    };
    context.answer_with(ended, |writer, next| {
        let code = code_for(writer.version() >= 2, ErrorCode::of(&next));
        writer.throttle_time(0).error(code).since(5, |writer| write_producer(writer, next.ok()));
    })
}
