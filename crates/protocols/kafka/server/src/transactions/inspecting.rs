//! ListTransactions, DescribeTransactions and DescribeProducers.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_kafka::groups::Partition;
use posthouse_kafka::transactions::{Participant, STATES, Status};
use posthouse_kafka::{ErrorCode, Reader, Writer};
use posthouse_model::text::pattern::Pattern;
use posthouse_node::log::Log;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::connection::reply::Reply;
use tokio::task::spawn_blocking;

use super::write_producer;
use crate::context::{Answer, Context, Halt};
use crate::groups::{Tentative, partition};
use crate::partitions::code_of;

/// How long a pattern may take for all transactional ids of a node.
const MATCHING_TIME: Duration = Duration::from_secs(5);

type Listed = Vec<(String, Status)>;

/// Lists the transactional ids that this node coordinates. Clients ask all nodes.
pub(crate) fn list(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let states = BTreeSet::from_iter(request.array(Reader::string)?);
    let producers: HashSet<_> = request.array(Reader::i64)?.into_iter().collect();
    let older_than_ms = u64::try_from(request.since(1, -1, Reader::i64)?).ok();
    let pattern = request.since(2, None, Reader::nullable_string)?.unwrap_or_default().to_owned();
    let is_wanted = |status: &Status, now: u64| {
        (states.is_empty() || states.contains(status.state))
            && (producers.is_empty() || producers.contains(&(status.producer.id as i64)))
            && older_than_ms.is_none_or(|ms| now.saturating_sub(status.began.unwrap_or(0)) > ms)
    };
    let (mut listed, mut reads) = (Listed::new(), Vec::new());
    let coverage = context.kafka.coordinators.cover(&context.client.vhost);
    for coordinator in coverage.coordinators {
        let now = coordinator.now_ms();
        coordinator.look(|machines| {
            let wanted = machines.transactions.list().filter(|(_, status)| is_wanted(status, now));
            listed.extend(wanted.map(|(name, status)| (name.to_owned(), status)));
        });
        if coordinator.is_current() {
            reads.push(async move { coordinator.until_safe().await });
        }
    }
    let is_complete = coverage.is_complete;
    let names: Vec<_> = listed.iter().map(|(name, _)| name).collect();
    let mut allowed = context.may_list(Operation::DescribeTransaction, &names)?.into_iter();
    listed.retain(|_| allowed.next() == Some(true));
    let unknown: Vec<_> =
        states.into_iter().filter(|state| !STATES.contains(state)).map(str::to_owned).collect();
    let listed = async move {
        if !is_complete.await || join_all(reads).await.iter().any(Result::is_err) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        if pattern.is_empty() {
            return Ok(listed);
        }
        spawn_blocking(move || matching(listed, &pattern))
            .await
            .ok()
            .flatten()
            .ok_or(ErrorCode::InvalidRegularExpression)
    };
    context.answer_with(listed, |writer, listed| {
        writer
            .throttle_time(0)
            .error(ErrorCode::of(&listed))
            .array(unknown, |writer, state| _ = writer.string(&state));
        writer.structs(listed.unwrap_or_default(), |writer, (name, status)| {
            writer.string(&name).i64(status.producer.id as i64).string(status.state);
        });
    })
}

/// Keeps the ids that a pattern matches as a whole. Returns none if it is invalid or too slow.
fn matching(listed: Listed, pattern: &str) -> Option<Listed> {
    let pattern = Pattern::new(pattern).and_then(|_| Pattern::new(&format!("^(?:{pattern})$"))).ok()?;
    let (started, mut kept) = (Instant::now(), Listed::new());
    for (name, status) in listed {
        if pattern.matches(&name).ok().filter(|_| started.elapsed() < MATCHING_TIME)? {
            kept.push((name, status));
        }
    }
    Some(kept)
}

pub(crate) fn describe(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    // Repetitions count once, or a small request could ask for a huge response.
    let (mut names, mut seen) = (request.array(Reader::string)?, HashSet::new());
    names.retain(|name| seen.insert(*name));
    let (mut participants, mut answers) = (BTreeSet::new(), Vec::new());
    for (name, is_allowed) in names.iter().zip(context.may_each(Operation::DescribeTransaction, &names)?) {
        let found = match is_allowed {
            false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            true if name.is_empty() => Err(ErrorCode::InvalidRequest),
            true => context.kafka.coordinators.of(&context.client.vhost, name),
        };
        let described = Tentative::run(found, |machines, _| {
            machines.transactions.describe(name).ok_or(ErrorCode::TransactionalIdNotFound)
        });
        participants.extend(described.peek().into_iter().flat_map(|(_, participants)| participants).cloned());
        let name = (*name).to_owned();
        answers.push(async move { (name, described.safe().await) });
    }
    let partitions = partitions_among(context, &participants)?;
    context.answer_with(join_all(answers), move |writer, answers| {
        writer.throttle_time(0).structs(answers, |writer, (name, described)| {
            writer.error(ErrorCode::of(&described)).string(&name);
            match described {
                Ok((status, own)) => {
                    write_status(
                        writer,
                        status,
                        own.iter().filter_map(|it| partitions.get(it)).flatten().collect(),
                    );
                }
                Err(_) => _ = writer.string("").i32(0).i64(0).i64(0).i16(0).length(Some(0)),
            }
        });
    })
}

/// Finds the streams among participants in the topics that the user may know of. A stream can be in several.
fn partitions_among(
    context: &mut Context<'_>,
    participants: &BTreeSet<Participant>,
) -> Result<BTreeMap<Participant, Vec<Partition>>, Halt> {
    let (broker, vhost, mut found) = (&context.client.broker, &context.client.vhost, Vec::new());
    for topic in if participants.is_empty() { Vec::new() } else { posthouse_topics::names(vhost) } {
        for (index, log) in (0..).zip(Log::partitions(broker, vhost, &topic).unwrap_or_default()) {
            let stream = log.map(|log| Participant::Stream(log.name().to_owned()));
            found.extend(
                stream.filter(|it| participants.contains(it)).map(|it| (it, partition(&topic, index))),
            );
        }
    }
    let names: Vec<_> = found.iter().map(|(_, partition)| &partition.topic).collect();
    let (allowed, mut partitions) =
        (context.may_list(Operation::DescribeTopic, &names)?, BTreeMap::<_, Vec<_>>::new());
    for ((stream, partition), _) in found.into_iter().zip(allowed).filter(|(_, is_allowed)| *is_allowed) {
        partitions.entry(stream).or_default().push(partition);
    }
    Ok(partitions)
}

fn write_status(writer: &mut Writer, status: Status, mut partitions: Vec<&Partition>) {
    writer.string(status.state).i32(status.timeout_ms as i32).i64(status.began.map_or(-1, |ms| ms as i64));
    partitions.sort_unstable();
    let topics: Vec<_> = partitions.chunk_by(|one, other| one.topic == other.topic).collect();
    write_producer(writer, Some(status.producer)).structs(topics, |writer, partitions| {
        writer.string(&partitions[0].topic).array(partitions, |writer, it| _ = writer.i32(it.index));
    });
}

pub(crate) fn describe_producers(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let asked = request.structs(|topic| Ok((topic.string()?, topic.array(|it| Ok((it.i32()?, ())))?)))?;
    let (found, mut writer) = (context.find_readable(asked)?, context.writer());
    writer.throttle_time(0).structs(found, |writer, (topic, partitions)| {
        writer.string(&topic).structs(partitions, |writer, (number, found)| {
            let known =
                found.and_then(|(log, ())| Ok((log.base(), log.producers().map_err(|it| code_of(&it))?)));
            writer.i32(number).error(ErrorCode::of(&known)).nullable_string(None);
            let (base, producers) = known.unwrap_or_default();
            writer.structs(producers, |writer, (state, undecided)| {
                writer.i64(state.turn.producer as i64).i32(state.turn.epoch.into());
                writer.i32(state.last_sequence.map_or(-1, |last| last as i32)).i64(state.used_ms as i64);
                // Coordinators have no epochs.
                writer.i32(-1).i64(undecided.map_or(-1, |first| (base + first) as i64));
            });
        });
    });
    Ok(Reply::ready(writer))
}
