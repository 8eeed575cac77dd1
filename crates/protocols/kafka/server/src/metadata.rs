//! Metadata, DescribeTopicPartitions and DescribeCluster: which nodes and topics there are, and who leads each
//! partition.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use posthouse_auth::acls::{CLUSTER, ResourceType};
use posthouse_kafka::{ErrorCode, Reader, Uuid, WireError, Writer};
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::log::Log;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::TopicError;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::time::{Instant, timeout_at};

use super::context::{Answer, Context, Halt, NO_OPERATIONS};
use super::partitions::{topic_id, topic_name};
use super::replicas::Survey;

/// The most topics that one request creates. The client asks again for the others.
const MAX_CREATIONS: usize = 100;

/// The most partitions in one response to DescribeTopicPartitions.
const MAX_PAGE: i32 = 2000;

/// How long a request waits for topics that are arriving from another node. The client then asks again.
const ARRIVAL_TIME: Duration = Duration::from_secs(3);

/// Kinds of endpoints.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// A topic as a request names it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Named<'a> {
    Name(&'a str),
    Id(Uuid),
}

/// A topic of the response.
struct Topic {
    /// None for an id that no topic has.
    name: Option<String>,
    id: Uuid,
    partitions: Result<Vec<Option<Log>>, ErrorCode>,
}

impl Topic {
    fn new(name: &str, partitions: Result<Vec<Option<Log>>, ErrorCode>) -> Self {
        Self {
            name: Some(name.to_owned()),
            id: partitions.as_deref().map(|logs| topic_id(name, logs)).unwrap_or_default(),
            partitions,
        }
    }

    fn find(client: &Client, name: &str) -> Self {
        Self::find_in(&client.broker, &client.vhost, name)
    }

    fn find_in(broker: &Arc<Broker>, vhost: &Arc<VirtualHost>, name: &str) -> Self {
        let (epoch, mut found) = (vhost.epoch(), Log::partitions(broker, vhost, name));
        if posthouse_topics::is_arriving(broker, vhost, name) {
            return Self::new(name, Err(ErrorCode::LeaderNotAvailable));
        }
        if vhost.epoch() != epoch {
            // The rest may have arrived just now.
            found = Log::partitions(broker, vhost, name);
        }
        Self::new(name, found.ok_or_else(|| code_of_missing(name)))
    }

    /// Looks again for a topic that was arriving.
    async fn complete(&mut self, broker: &Arc<Broker>, vhost: &Arc<VirtualHost>, deadline: Instant) {
        if let (Some(name), Err(ErrorCode::LeaderNotAvailable)) = (&self.name, &self.partitions)
            && timeout_at(deadline, posthouse_topics::until_arrived(broker, vhost, name)).await.is_ok()
        {
            *self = Self::find_in(broker, vhost, name);
        }
    }

    fn is_missing(&self) -> bool {
        matches!(self.partitions, Err(ErrorCode::UnknownTopicOrPartition))
    }
}

/// Tells a topic that may yet be created from one that cannot.
pub(super) fn code_of_missing(name: &str) -> ErrorCode {
    posthouse_topics::check_name(name)
        .map_or(ErrorCode::InvalidTopicException, |()| ErrorCode::UnknownTopicOrPartition)
}

pub(super) fn metadata(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    // Version 0 has no null, and means all topics by none.
    let is_version_0 = request.version() == 0;
    let named = request.nullable_structs(read_topic)?.filter(|named| !(is_version_0 && named.is_empty()));
    let may_create = request.since(4, true, Reader::bool)?;
    let asks_for_cluster = (8..=10).contains(&request.version()) && request.bool()?;
    let of_cluster = context.operations_on(ResourceType::Cluster, &[CLUSTER], asks_for_cluster)?[0];
    let (asks_operations, is_named) = (request.since(8, false, Reader::bool)?, named.is_some());
    let found = match named {
        None => all_topics(context)?,
        Some(named) => named_topics(context, named)?,
    };
    let operations = operations_on(context, &found, asks_operations)?;
    let topics = if may_create && is_named { create_missing(context, found)? } else { Reply::ready(found) };
    let (brokers, kafka, mut writer) = (context.brokers.clone(), context.kafka.clone(), context.writer());
    let vhost = context.client.vhost.clone();
    Ok(Reply::new(async move {
        brokers.until_all_known(kafka.started).await;
        let (mut topics, deadline) = (topics.await, Instant::now() + ARRIVAL_TIME);
        for topic in &mut topics {
            topic.complete(&brokers.broker, &vhost, deadline).await;
        }
        let mut survey = Survey::take(&kafka, &brokers).await;
        writer.throttle_time(3).structs(&brokers.with_departed(&survey.nodes), |writer, node| {
            writer.i32(node.id).string(&node.host).i32(node.port);
            writer.since(1, |writer| writer.nullable_string(node.rack.as_deref()));
        });
        writer.since(2, |writer| writer.string(&brokers.cluster_id()));
        // Every node administers topics, so it is the controller of its own clients.
        writer.since(1, |writer| writer.i32(brokers.own_id()));
        writer.structs(topics.iter().zip(operations), |writer, (topic, operations)| {
            write_topic(writer, topic, &mut survey);
            writer.since(8, |writer| writer.i32(operations));
        });
        if (8..=10).contains(&writer.version()) {
            writer.i32(of_cluster);
        }
        writer.since(13, |writer| writer.error(ErrorCode::None));
        writer
    }))
}

/// Returns the authorized operations of each topic that the user may know of.
fn operations_on(context: &mut Context<'_>, topics: &[Topic], is_asked: bool) -> Result<Vec<i32>, Halt> {
    let names = topics.iter().map(|topic| {
        topic
            .name
            .as_deref()
            .filter(|_| !matches!(topic.partitions, Err(ErrorCode::TopicAuthorizationFailed)))
    });
    let known: Vec<_> = names.clone().flatten().collect();
    let mut operations = context.operations_on(ResourceType::Topic, &known, is_asked)?.into_iter();
    Ok(names.map(|name| name.and_then(|_| operations.next()).unwrap_or(NO_OPERATIONS)).collect())
}

fn read_topic<'a>(topic: &mut Reader<'a>) -> Result<Named<'a>, WireError> {
    let id = topic.since(10, Uuid::default(), Reader::uuid)?;
    match topic.nullable_string()? {
        _ if id != Uuid::default() && topic.version() >= 12 => Ok(Named::Id(id)),
        name => name.map(Named::Name).ok_or(WireError::Null),
    }
}

/// Returns the topics that the user may know of.
fn all_topics(context: &mut Context<'_>) -> Result<Vec<Topic>, Halt> {
    let names = posthouse_topics::names(&context.client.vhost);
    let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
    let described = names
        .iter()
        .zip(context.may_list(Operation::DescribeTopic, &names)?)
        .filter(|(_, is_allowed)| *is_allowed);
    let topics = described.map(|(name, _)| Topic::find(context.client, name));
    Ok(topics.filter(|topic| !topic.is_missing()).collect())
}

fn named_topics(context: &mut Context<'_>, mut named: Vec<Named<'_>>) -> Result<Vec<Topic>, Halt> {
    // A topic is described once, so that a small request cannot ask for a huge response.
    let mut seen = HashSet::new();
    named.retain(|topic| seen.insert(*topic));
    let names: Vec<&str> = named
        .iter()
        .filter_map(|topic| if let Named::Name(name) = topic { Some(*name) } else { None })
        .collect();
    let are_allowed = context.may_describe(&names)?;
    let describe = |(name, is_allowed): (&&str, bool)| match is_allowed {
        true => Topic::find(context.client, name),
        false => Topic::new(name, Err(ErrorCode::TopicAuthorizationFailed)),
    };
    let mut found: Vec<_> = names.iter().zip(are_allowed).map(describe).collect();
    let ids = named.iter().filter_map(|topic| if let Named::Id(id) = topic { Some(*id) } else { None });
    let mut names = Vec::new();
    for id in ids {
        match topic_name(context.client, id) {
            Some(name) => names.push((id, name.to_string())),
            None => found.push(Topic { name: None, id, partitions: Err(ErrorCode::UnknownTopicId) }),
        }
    }
    let are_allowed = context.may_describe(&names.iter().map(|(_, name)| name).collect::<Vec<_>>())?;
    found.extend(names.iter().zip(are_allowed).map(|((id, name), is_allowed)| match is_allowed {
        true => Topic::find(context.client, name),
        false => Topic { name: None, id: *id, partitions: Err(ErrorCode::TopicAuthorizationFailed) },
    }));
    Ok(found)
}

/// Creates the topics that do not exist, where the user may. The others stay unknown, as a consumer that may not create
/// a topic can still wait for it.
fn create_missing(context: &mut Context<'_>, mut found: Vec<Topic>) -> Result<Reply<Vec<Topic>>, Halt> {
    // A producer would wait for an internal topic in vain.
    for topic in found
        .iter_mut()
        .filter(|it| it.is_missing() && it.name.as_deref().is_some_and(posthouse_topics::is_internal))
    {
        topic.partitions = Err(ErrorCode::InvalidTopicException);
    }
    if !context.kafka.settings.auto_create_topics {
        return Ok(Reply::ready(found));
    }
    let missing = found.iter().enumerate().filter(|(_, topic)| topic.is_missing());
    let (places, names): (Vec<usize>, Vec<String>) =
        missing.filter_map(|(place, topic)| Some((place, topic.name.clone()?))).unzip();
    let are_allowed = context.may_each(Operation::CreateTopic, &names)?;
    let (broker, vhost) = (context.client.broker.clone(), context.client.vhost.clone());
    let allowed = places.into_iter().zip(names).zip(are_allowed).filter(|(_, is_allowed)| *is_allowed);
    let begin = |((place, name), _): ((usize, String), bool)| {
        let created =
            posthouse_topics::create(&broker, &vhost, &name, context.kafka.settings.partitions, &[]);
        (place, context.client.audit_outcome("create_topic", &name, created), name)
    };
    let creations: Vec<_> = allowed.take(MAX_CREATIONS).map(begin).collect();
    Ok(Reply::new(async move {
        for (place, created, name) in creations {
            let (created, topic) = (created.await, Topic::find_in(&broker, &vhost, &name));
            // Another client may have been first.
            found[place] = match created.err().filter(|_| topic.is_missing()) {
                None | Some(TopicError::Exists(..)) => topic,
                Some(TopicError::InvalidName(..)) => Topic::new(&name, Err(ErrorCode::InvalidTopicException)),
                Some(_) => Topic::new(&name, Err(ErrorCode::PolicyViolation)),
            };
        }
        found
    }))
}

fn write_topic(writer: &mut Writer, topic: &Topic, survey: &mut Survey<'_>) {
    writer.error(ErrorCode::of(&topic.partitions)).nullable_string(topic.name.as_deref());
    writer.since(10, |writer| writer.uuid(topic.id)).since(1, |writer| writer.bool(false));
    writer.structs(
        topic.partitions.as_deref().unwrap_or_default().iter().enumerate(),
        |writer, (number, log)| {
            let state = survey.state_of(log.as_ref());
            writer.error(ErrorCode::of(&state.leader)).i32(number as i32).i32(state.leader.unwrap_or(-1));
            writer
                .since(7, |writer| writer.i32(state.epoch))
                .numbers(&state.replicas)
                .numbers(&state.in_sync);
            writer.since(5, |writer| writer.numbers(&state.offline));
        },
    );
}

/// Describes topics in the order of their names, a page at a time. A cursor is the first partition of a page.
pub(super) fn describe_partitions(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (names, mut room) = (request.structs(Reader::string)?, request.i32()?.clamp(1, MAX_PAGE) as usize);
    let cursor = if request.i8()? < 0 { None } else { Some((request.string()?, request.i32()?)) };
    let (from, first) = cursor.unwrap_or_default();
    let mut topics = if first < 0 || cursor.is_some() && !names.is_empty() && !names.contains(&from) {
        names.iter().map(|name| Topic::new(name, Err(ErrorCode::InvalidRequest))).collect()
    } else if names.is_empty() {
        all_topics(context)?.into_iter().filter(|topic| topic.name.as_deref() >= Some(from)).collect()
    } else {
        named_topics(context, names.into_iter().filter(|name| *name >= from).map(Named::Name).collect())?
    };
    topics.cold_sort_by(|a, b| a.name.cmp(&b.name));
    let operations = operations_on(context, &topics, true)?;
    let (brokers, kafka, mut writer) = (context.brokers.clone(), context.kafka.clone(), context.writer());
    let (vhost, from) = (context.client.vhost.clone(), Some(from.to_owned()));
    Ok(Reply::new(async move {
        let (deadline, mut page, mut next) = (Instant::now() + ARRIVAL_TIME, Vec::new(), None);
        for mut topic in topics {
            topic.complete(&brokers.broker, &vhost, deadline).await;
            let count = topic.partitions.as_ref().map_or(0, Vec::len);
            let start = if topic.name == from { count.min(first as usize) } else { 0 };
            let end = count.min(start + room);
            next = topic.name.clone().zip((end < count || room == 0).then_some(end as i32));
            page.extend((room > 0).then_some((topic, start..end)));
            room -= end - start;
            if next.is_some() {
                break;
            }
        }
        let mut survey = Survey::take(&kafka, &brokers).await;
        writer.throttle_time(0).structs(
            page.into_iter().zip(operations),
            |writer, ((topic, numbers), operations)| {
                write_page(writer, &topic, numbers, &mut survey);
                writer.i32(operations);
            },
        );
        match next {
            Some((name, number)) => writer.i8(1).string(&name).i32(number).tags(),
            None => writer.i8(-1),
        };
        writer
    }))
}

fn write_page(writer: &mut Writer, topic: &Topic, numbers: Range<usize>, survey: &mut Survey<'_>) {
    let logs = topic.partitions.as_deref().unwrap_or_default();
    writer.error(ErrorCode::of(&topic.partitions)).nullable_string(topic.name.as_deref());
    writer.uuid(topic.id).bool(false).structs(numbers, |writer, number| {
        let state = survey.state_of(logs[number].as_ref());
        writer.error(ErrorCode::None).i32(number as i32).i32(state.leader.unwrap_or(-1)).i32(state.epoch);
        // Raft needs no lists of the replicas that are eligible to lead.
        writer
            .numbers(&state.replicas)
            .numbers(&state.in_sync)
            .numbers(&[])
            .numbers(&[])
            .numbers(&state.offline);
    });
}

pub(super) fn describe_cluster(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (wants_operations, endpoint) = (request.bool()?, request.since(1, BROKERS, Reader::i8)?);
    let wants_fenced = request.since(2, false, Reader::bool)?;
    let operations = context.operations_on(ResourceType::Cluster, &[CLUSTER], wants_operations)?[0];
    let (brokers, mut writer) = (context.brokers.clone(), context.writer());
    Ok(brokers.list().map(move |serving| {
        let (code, nodes) = match endpoint {
            BROKERS if wants_fenced => (ErrorCode::None, brokers.with_those_seen(&serving, Duration::MAX)),
            BROKERS => (ErrorCode::None, serving.clone()),
            CONTROLLERS => (ErrorCode::MismatchedEndpointType, Vec::new()),
            _ => (ErrorCode::UnsupportedEndpointType, Vec::new()),
        };
        let text = (code != ErrorCode::None).then_some("there are brokers only, and no controllers");
        writer.throttle_time(0).error(code).nullable_string(text).since(1, |writer| writer.i8(BROKERS));
        writer.string(&brokers.cluster_id()).i32(brokers.own_id()).structs(&nodes, |writer, node| {
            writer.i32(node.id).string(&node.host).i32(node.port).nullable_string(node.rack.as_deref());
            writer.since(2, |writer| writer.bool(serving.iter().all(|it| it.id != node.id)));
        });
        writer.i32(if code == ErrorCode::None { operations } else { NO_OPERATIONS });
        writer
    }))
}
