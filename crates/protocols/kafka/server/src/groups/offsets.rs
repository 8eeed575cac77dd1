//! OffsetCommit, OffsetFetch and OffsetDelete. A user also needs the permission to read each partition's stream.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use posthouse_kafka::groups::{Caller, Group, MAX_METADATA_BYTES, Offset, Partition};
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;

use super::naming::{IDS_SINCE, TopicNames};
use super::{Found, Tentative, partition, read_caller, write_codes, write_named_codes};
use crate::context::{Answer, Context, Halt};
use crate::coordinator::{Claim, Streams};

/// The first version of OffsetCommit and OffsetFetch that members of a modern group may use.
const EPOCHS_SINCE: i16 = 9;

/// An offset as a client commits it.
pub(crate) struct Commit<'a> {
    partition: Partition,
    next: i64,
    leader_epoch: i32,
    /// The time from which its retention counts, if the client has chosen one.
    committed_at: Option<u64>,
    metadata: &'a str,
}

/// OffsetCommit or TxnOffsetCommit.
pub(crate) struct Commits<'a> {
    pub(crate) group: &'a str,
    pub(crate) caller: Caller<'a>,
    pub(crate) claim: Option<Claim>,
    pub(crate) retention_ms: Option<u64>,
    pub(crate) offsets: (TopicNames, Vec<Commit<'a>>),
}

pub(crate) fn offset_commit(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (version, group) = (request.version(), request.string()?);
    let caller = request.since(1, Caller::OUTSIDER, |request| read_caller(request, 7))?;
    let retention_ms = if (2..=4).contains(&version) { request.i64()?.try_into().ok() } else { None };
    let offsets = read_commits(context.client, request, version >= 6, version == 1)?;
    let found = context.group_coordinator(group)?;
    commit(context, found, Commits { group, caller, claim: None, retention_ms, offsets }, 3)
}

pub(crate) fn read_commits<'a>(
    client: &Client,
    request: &mut Reader<'a>,
    has_epoch: bool,
    has_time: bool,
) -> Result<(TopicNames, Vec<Commit<'a>>), WireError> {
    let mut names = TopicNames::default();
    let topics = request.structs(|request| {
        let topic = names.read(client, request)?;
        request.structs(|request| {
            Ok(Commit {
                partition: partition(&topic, request.i32()?),
                next: request.i64()?,
                leader_epoch: if has_epoch { request.i32()? } else { -1 },
                committed_at: if has_time { request.i64()?.try_into().ok() } else { None },
                metadata: request.nullable_string()?.unwrap_or_default(),
            })
        })
    })?;
    Ok((names, topics.into_iter().flatten().collect()))
}

/// Stores the offsets that are valid. The response has a throttle time from version `throttle_since` on.
pub(crate) fn commit(
    context: &mut Context<'_>,
    found: Found,
    commits: Commits<'_>,
    throttle_since: i16,
) -> Answer {
    let Commits { group, caller, claim, retention_ms, offsets: (names, offsets) } = commits;
    let producer = claim.as_ref().map(|claim| claim.producer);
    let knows_epochs = producer.is_none() && context.header.version >= EPOCHS_SINCE;
    let partitions: Vec<_> = offsets.iter().map(|commit| commit.partition.clone()).collect();
    let mut streams = check_partitions(context, &found, &names, &partitions)?;
    let found = match &claim {
        Some(claim) if streams.iter().any(Result::is_ok) => context.enlist_group(claim, group, found)?,
        _ => found,
    };
    for (stream, _) in
        streams.iter_mut().zip(&offsets).filter(|(_, it)| it.metadata.len() > MAX_METADATA_BYTES)
    {
        *stream = stream.and(Err(ErrorCode::OffsetMetadataTooLarge));
    }
    let stored = Tentative::run(found, |machines, now| {
        let valid = offsets.into_iter().zip(&streams).filter_map(|(commit, stream)| {
            let Commit { partition, next, leader_epoch, committed_at, metadata } = commit;
            let (stream, committed_at) = (stream.ok()??, committed_at.unwrap_or(now));
            let expires_at = retention_ms.map(|ms| now.saturating_add(ms));
            let metadata = metadata.to_owned();
            Some((partition, Offset { next, leader_epoch, metadata, stream, committed_at, expires_at }))
        });
        let member = machines.groups.modern(group).and_then(|it| it.members().get(caller.member_id));
        if member.is_some_and(|it| !it.profile.is_classic()) && producer.is_none() && !knows_epochs {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let has_members = machines.groups.get(group).is_some_and(|it| !it.protocol_type().is_empty());
        match machines.groups.commit(group, (caller, producer), valid.collect(), now) {
            Err(ErrorCode::GroupIdNotFound) if !knows_epochs => Err(ErrorCode::IllegalGeneration),
            committed => committed.map(|()| has_members),
        }
    });
    // Somebody moves a group that consumers use. Their own commits are too many to record.
    if stored.peek() == Some(&true) && caller.generation < 0 && producer.is_none() {
        context.client.audit("reset_offsets", group);
    }
    context.answer_with(stored.safe(), move |writer, stored| {
        let codes = streams.into_iter().map(|stream| match stream {
            // A member that must join again has to learn that first.
            Err(ErrorCode::OffsetMetadataTooLarge) => ErrorCode::of(&stored.and(stream)),
            _ => ErrorCode::of(&stream.and(stored)),
        });
        write_named_codes(
            writer.throttle_time(throttle_since),
            &names,
            &partitions.into_iter().zip(codes).collect::<Vec<_>>(),
        );
    })
}

/// Returns the identity of each partition's stream, or why the partition is refused. A vacancy is not refused:
/// it stays assigned to its consumer, all of whose commits would fail.
fn check_partitions(
    context: &mut Context<'_>,
    found: &Found,
    topics: &TopicNames,
    partitions: &[Partition],
) -> Result<Vec<Result<Option<u64>, ErrorCode>>, Halt> {
    if let Err(code @ (ErrorCode::GroupAuthorizationFailed | ErrorCode::TransactionalIdAuthorizationFailed)) =
        found
    {
        return Ok(vec![Err(*code); partitions.len()]);
    }
    let mut streams = Streams::known_to(context.client, partitions);
    let names: Vec<_> = partitions.iter().map(|partition| streams.name_of(partition)).collect();
    let allowed = context.may_each(Operation::Consume, &names)?;
    let checked = partitions.iter().zip(allowed).map(|(partition, is_allowed)| match is_allowed {
        true if found.is_err() => Err(ErrorCode::of(found)),
        _ if topics.is_unknown(&partition.topic) => Err(ErrorCode::UnknownTopicId),
        true if streams.has(partition) => Ok(streams.identity_of(partition)),
        true => Err(ErrorCode::UnknownTopicOrPartition),
        false => Err(ErrorCode::TopicAuthorizationFailed),
    });
    Ok(checked.collect())
}

/// What OffsetFetch asks about a group.
struct Question {
    /// The id and the epoch of the member that asks.
    member: Option<(String, i32)>,
    /// None for all.
    partitions: Option<BTreeSet<Partition>>,
}

/// What OffsetFetch says of a partition.
type Fetched = (Partition, Result<Option<Offset>, ErrorCode>);

pub(crate) fn offset_fetch(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (is_batch, mut names) = (request.version() >= 8, TopicNames::default());
    // Repetitions count once, or a small request could ask for a huge response.
    let questions: BTreeMap<_, _> = match is_batch {
        true => request
            .structs(|request| read_question(context.client, &mut names, request))?
            .into_iter()
            .collect(),
        false => [read_question(context.client, &mut names, request)?].into(),
    };
    let needs_stable = request.since(7, false, Reader::bool)?;
    let found = context
        .group_coordinators(Operation::DescribeGroup, &questions.keys().copied().collect::<Vec<_>>())?;
    let mut answers = Vec::new();
    for ((group, question), found) in questions.into_iter().zip(found) {
        let fetched = fetch(context, &found, &mut names, (group, &question), needs_stable)?;
        let (group, fetched) = (group.to_owned(), Tentative::run(found, |_, _| fetched));
        answers.push(async move { (group, question, fetched.safe().await) });
    }
    context.answer_with(join_all(answers), move |writer, answers| {
        writer.throttle_time(3);
        if is_batch {
            writer.structs(answers, |writer, (group, question, fetched)| {
                write_fetched(writer.string(&group), &names, question, fetched);
            });
        } else {
            answers
                .into_iter()
                .for_each(|(_, question, fetched)| write_fetched(writer, &names, question, fetched));
        }
    })
}

fn read_question<'a>(
    client: &Client,
    names: &mut TopicNames,
    request: &mut Reader<'a>,
) -> Result<(&'a str, Question), WireError> {
    let group = request.string()?;
    let (id, epoch) = request.since(EPOCHS_SINCE, (None, -1), |it| Ok((it.nullable_string()?, it.i32()?)))?;
    let member =
        Some((id.unwrap_or_default().to_owned(), epoch)).filter(|(id, _)| !id.is_empty() || epoch >= 0);
    let topics = request.nullable_structs(|request| {
        let topic = names.read(client, request)?;
        request.array(|request| Ok(partition(&topic, request.i32()?)))
    })?;
    Ok((group, Question { member, partitions: topics.map(|topics| topics.into_iter().flatten().collect()) }))
}

fn fetch(
    context: &mut Context<'_>,
    found: &Found,
    topics: &mut TopicNames,
    (group, Question { member, partitions: question }): (&str, &Question),
    needs_stable: bool,
) -> Result<Result<Vec<Fetched>, ErrorCode>, Halt> {
    let read = |Group { offsets, .. }: &Group| -> Vec<Fetched> {
        let of = |partition: &Partition| match needs_stable && offsets.is_unstable(partition) {
            true => (partition.clone(), Err(ErrorCode::UnstableOffsetCommit)),
            false => (partition.clone(), Ok(offsets.get(partition))),
        };
        match question {
            Some(partitions) => partitions.iter().map(of).collect(),
            None => offsets.committed().map(|(partition, _)| of(&partition)).collect(),
        }
    };
    let fetched = found.clone().and_then(|coordinator| {
        coordinator.run(|machines, _| {
            if let Some((modern, (id, epoch))) = machines.groups.modern(group).zip(member.as_ref()) {
                modern.check_fetch(id, *epoch)?;
            }
            Ok(read(machines.groups.get(group).unwrap_or(&Group::default())))
        })
    });
    let Ok(fetched) = fetched else { return Ok(fetched) };
    let mut streams = Streams::known_to(context.client, fetched.iter().map(|(partition, _)| partition));
    let names: Vec<_> = fetched.iter().map(|(partition, _)| streams.name_of(partition)).collect();
    let allowed = match question {
        Some(_) => context.may_each(Operation::DescribePartition, &names)?,
        None => context.may_list(Operation::DescribePartition, &names)?,
    };
    let fetched = fetched.into_iter().zip(allowed).filter_map(|((partition, offset), is_allowed)| {
        if topics.is_unknown(&partition.topic) {
            return Some((partition, Err(ErrorCode::UnknownTopicId)));
        }
        if context.header.version >= IDS_SINCE && !topics.look_up(context.client, &partition.topic) {
            return None;
        }
        let offset = offset.map(|offset| {
            let offset = offset.filter(|offset| streams.applies(&partition, offset))?;
            Some(Offset { next: streams.resumed(&partition, offset.next), ..offset })
        });
        let is_shown = question.is_some() || is_allowed && offset != Ok(None);
        is_shown.then_some((
            partition,
            if is_allowed { offset } else { Err(ErrorCode::TopicAuthorizationFailed) },
        ))
    });
    Ok(Ok(fetched.collect()))
}

fn write_fetched(
    writer: &mut Writer,
    names: &TopicNames,
    question: Question,
    fetched: Result<Vec<Fetched>, ErrorCode>,
) {
    let code = ErrorCode::of(&fetched);
    // Before version 2 only partitions have codes.
    let refused = question.partitions.into_iter().flatten().filter(|_| writer.version() < 2);
    let fetched = fetched.unwrap_or_else(|code| refused.map(|partition| (partition, Err(code))).collect());
    let topics: Vec<_> = fetched.chunk_by(|(one, _), (other, _)| one.topic == other.topic).collect();
    let none = Offset { next: -1, leader_epoch: -1, ..Offset::default() };
    writer.structs(topics, |writer, partitions| {
        names.write(writer, &partitions[0].0.topic).structs(partitions, |writer, (partition, fetched)| {
            let offset = fetched.as_ref().ok().and_then(Option::as_ref).unwrap_or(&none);
            writer.i32(partition.index).i64(offset.next).since(5, |writer| writer.i32(offset.leader_epoch));
            writer.string(&offset.metadata).error(ErrorCode::of(fetched));
        });
    });
    writer.since(2, |writer| writer.error(code));
}

pub(crate) fn offset_delete(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let mut names = TopicNames::default();
    let (group, question) = read_question(context.client, &mut names, request)?;
    let partitions = Vec::from_iter(question.partitions.ok_or(WireError::Null)?);
    let found = context.group_coordinators(Operation::DeleteGroup, &[group])?.remove(0);
    let streams = check_partitions(context, &found, &names, &partitions)?;
    let valid = partitions.iter().zip(&streams).filter(|(_, stream)| stream.is_ok());
    let valid: Vec<_> = valid.map(|(partition, _)| partition.clone()).collect();
    let deleted = Tentative::run(found, |machines, now| machines.groups.delete_offsets(group, &valid, now));
    if deleted.peek().is_some_and(|codes| codes.contains(&ErrorCode::None)) {
        context.client.audit("delete_offsets", group);
    }
    context.answer_with(deleted.safe(), move |writer, deleted| {
        writer.error(ErrorCode::of(&deleted)).throttle_time(0);
        let Ok(of_valid) = deleted else { return write_codes(writer, &[]) };
        let mut of_valid = of_valid.into_iter();
        let codes = streams.into_iter().filter_map(|stream| stream.err().or_else(|| of_valid.next()));
        write_codes(writer, &partitions.into_iter().zip(codes).collect::<Vec<_>>());
    })
}
