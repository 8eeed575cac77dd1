//! DescribeLogDirs, ListPartitionReassignments and ElectLeaders: where partitions are stored and led.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_kafka::{ErrorCode, Reader};
use posthouse_node::log::{Leader, Log};
use posthouse_node::session::permissions::Operation;
use posthouse_topics::assignments::{ask_to_lead, assignment_of};
use posthouse_vhosts::connection::reply::Reply;
use tokio::time::{Instant, sleep};

use super::{Failure, Outcome, write_outcome};
use crate::access::authorize;
use crate::brokers::Brokers;
use crate::context::{Answer, Context, Halt};
use crate::partitions::ByTopic;
use crate::replicas::{Assignments, group_of};

/// Types of elections.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// How long a leader may take to hand over, and how often it is asked to.
const ELECTION_TIME: Duration = Duration::from_secs(5);
const ELECTION_INTERVAL: Duration = Duration::from_millis(200);

/// The partitions that a request is about.
struct Selection {
    is_all: bool,
    topics: ByTopic<String, Result<Log, ErrorCode>>,
}

impl Selection {
    /// Reads topics with their partitions, each of which counts once. Null stands for all that the user may know of.
    fn read(context: &mut Context<'_>, request: &mut Reader<'_>) -> Result<Self, Halt> {
        let asked = request.nullable_structs(|it| Ok((it.string()?, it.array(Reader::i32)?)))?;
        let (is_all, mut wanted) = (asked.is_none(), BTreeMap::<String, BTreeSet<i32>>::new());
        for (name, numbers) in asked.unwrap_or_default() {
            wanted.entry(name.to_owned()).or_default().extend(numbers);
        }
        if is_all {
            wanted.extend(
                posthouse_topics::names(&context.client.vhost)
                    .iter()
                    .map(|it| (it.to_string(), BTreeSet::new())),
            );
        }
        let names: Vec<_> = wanted.keys().collect();
        let are_allowed = if is_all {
            context.may_list(Operation::DescribeTopic, &names)
        } else {
            context.may_describe(&names)
        }?;
        let (client, mut topics) = (&context.client, Vec::new());
        for ((name, mut numbers), is_allowed) in
            wanted.into_iter().zip(are_allowed).filter(|it| it.1 || !is_all)
        {
            let logs = Log::partitions(&client.broker, &client.vhost, &name).unwrap_or_default();
            numbers.extend(
                (0..).zip(&logs).filter(|(_, log)| is_all && log.is_some()).map(|(number, _)| number),
            );
            let find = |number: i32| match usize::try_from(number).ok().and_then(|it| logs.get(it)?.clone()) {
                _ if !is_allowed => (number, Err(ErrorCode::TopicAuthorizationFailed)),
                log => (number, log.ok_or(ErrorCode::UnknownTopicOrPartition)),
            };
            topics.push((name, numbers.into_iter().map(find).collect()));
        }
        Ok(Self { is_all, topics })
    }

    /// Keeps the partitions that have a description, and the topics that have such partitions.
    fn described<T>(self, mut describe: impl FnMut(&Log) -> Option<T>) -> ByTopic<String, T> {
        let topics = self.topics.into_iter().map(|(name, partitions)| {
            let described =
                partitions.into_iter().filter_map(|(number, log)| Some((number, describe(&log.ok()?)?)));
            (name, described.collect::<Vec<_>>())
        });
        topics.filter(|(_, partitions)| !partitions.is_empty()).collect()
    }
}

/// Describes the data directory of this node, with the bytes that its own replicas have.
pub(crate) fn describe_log_dirs(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let selection = Selection::read(context, request)?;
    if let Err(Failure { code, .. }) = authorize(context, Operation::DescribeCluster)? {
        let mut writer = context.writer();
        writer.throttle_time(0).since(3, |writer| writer.error(code)).length(Some(0));
        return Ok(Reply::ready(writer));
    }
    let (own, mut assignments) = (context.brokers.own_id(), Assignments::new(context.brokers));
    let sizes = selection.described(|log| {
        let bytes = log.queue().lock().machine.stream()?.bytes();
        assignments.of(log).replicas.contains(&own).then_some(bytes)
    });
    let (store, mut writer) = (context.client.broker.store(), context.writer());
    let path = store.storage().and_then(|storage| std::path::absolute(storage.path()).ok());
    let volume = path.as_ref().and_then(|path| rustix::fs::statvfs(path).ok());
    let [total, usable] = [volume.map(|it| it.f_blocks.saturating_mul(it.f_frsize)), store.free_space()]
        .map(|bytes| bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1));
    writer.throttle_time(0).since(3, |writer| writer.error(ErrorCode::None));
    writer.structs([path.unwrap_or_else(|| "memory".into())], |writer, path| {
        writer.error(ErrorCode::None).string(&path.to_string_lossy()).structs(
            &sizes,
            |writer, (name, sizes)| {
                // Only a replica that moves between the directories of one broker has a lag here, or is a future one.
                writer.string(name).structs(sizes, |writer, (number, bytes)| {
                    writer.i32(*number).i64(*bytes as i64).i64(0).bool(false);
                });
            },
        );
        writer.since(4, |writer| writer.i64(total).i64(usable)).since(5, |writer| writer.bool(false));
    });
    Ok(Reply::ready(writer))
}

/// Lists the partitions whose replicas the cluster is moving.
pub(crate) fn list_reassignments(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (_timeout_ms, selection) = (request.i32()?, Selection::read(context, request)?);
    let permit = authorize(context, Operation::DescribeCluster)?;
    let (mut assignments, mut writer) = (Assignments::new(context.brokers), context.writer());
    let moving = selection.described(|log| {
        permit
            .is_ok()
            .then(|| assignments.of(log))
            .filter(|it| !it.adding.is_empty() || !it.removing.is_empty())
    });
    write_outcome(writer.throttle_time(0), &permit, 0);
    writer.structs(&moving, |writer, (name, partitions)| {
        writer.string(name).structs(partitions, |writer, (number, nodes)| {
            writer.i32(*number).numbers(&nodes.replicas).numbers(&nodes.adding).numbers(&nodes.removing);
        });
    });
    Ok(Reply::ready(writer))
}

/// Returns partitions to their preferred leaders, together with the other queues of their replication groups.
pub(crate) fn elect_leaders(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let kind = request.since(1, PREFERRED, Reader::i8)?;
    let (Selection { is_all, topics }, timeout_ms) = (Selection::read(context, request)?, request.i32()?);
    let permit = authorize(context, Operation::AlterCluster)?.map_err(|failure| failure.code);
    let patience = u64::try_from(timeout_ms).map_or(ELECTION_TIME, Duration::from_millis).min(ELECTION_TIME);
    let (brokers, deadline) = (context.brokers, Instant::now() + patience);
    let (mut assignments, mut elections, mut begun) = (Assignments::new(brokers), HashMap::new(), Vec::new());
    for (name, partitions) in topics {
        let mut begin = |log: Result<Log, ErrorCode>| {
            let log = permit.and(log)?;
            let group = group_to_move(kind, &log, brokers.leader_id(&log), &assignments.of(&log).replicas)?;
            elections.entry(group).or_insert_with(|| {
                let elected = Reply::new(elect(brokers.clone(), log.clone(), group, deadline));
                context.client.audit_outcome("elect_leader", log.name(), elected)
            });
            Ok(group)
        };
        let partitions = partitions.into_iter().map(|(number, log)| (number, begin(log)));
        let shown = partitions.filter(|(_, group)| !is_all || *group != Err(ErrorCode::ElectionNotNeeded));
        begun.push((name, shown.collect::<Vec<_>>()));
    }
    let mut writer = context.writer();
    Ok(Reply::new(async move {
        let (groups, elections): (Vec<_>, Vec<_>) = elections.into_iter().unzip();
        let outcomes: HashMap<u16, Outcome> = groups.into_iter().zip(join_all(elections).await).collect();
        writer.throttle_time(0).since(1, |writer| writer.error(ErrorCode::of(&permit)));
        writer.structs(&begun, |writer, (name, partitions)| {
            writer.string(name).structs(partitions, |writer, (number, group)| {
                match group {
                    Ok(group) => write_outcome(writer.i32(*number), &outcomes[group], 0),
                    Err(code) => writer.i32(*number).error(*code).nullable_string(None),
                };
            });
        });
        writer
    }))
}

fn group_to_move(kind: i8, log: &Log, leader: Option<i32>, replicas: &[i32]) -> Result<u16, ErrorCode> {
    match (kind, leader) {
        (PREFERRED, Some(leader)) if replicas.first() == Some(&leader) => Err(ErrorCode::ElectionNotNeeded),
        (PREFERRED, _) => group_of(log).ok_or(ErrorCode::PreferredLeaderNotAvailable),
        (UNCLEAN, Some(_)) => Err(ErrorCode::ElectionNotNeeded),
        // A replica that may lack confirmed records leads only after an operator has forgotten the other nodes.
        (UNCLEAN, None) => Err(ErrorCode::EligibleLeadersNotAvailable),
        _ => Err(ErrorCode::InvalidRequest),
    }
}

async fn elect(Brokers { broker, .. }: Brokers, log: Log, group: u16, deadline: Instant) -> Outcome {
    let preferred =
        assignment_of(&broker, group).and_then(|it| it.replicas.into_iter().next()).unwrap_or_default();
    let leader = || match log.leader() {
        Leader::Here => Some(broker.settings().node_name.clone()),
        Leader::Node(name) => Some(name.to_string()),
        Leader::Unknown => None,
    };
    loop {
        if let Some(leader) = leader() {
            ask_to_lead(&broker, &leader, group, &preferred).await;
        }
        sleep(ELECTION_INTERVAL).await;
        if leader().as_ref() == Some(&preferred) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let text = format!("node {preferred} is down, drained, short of a resource or behind");
            return Err(Failure::new(ErrorCode::PreferredLeaderNotAvailable, text));
        }
    }
}
