//! The replicas of partitions as Kafka describes them. The partitions of one replication group share theirs.

use std::collections::{BTreeMap, HashMap};

use posthouse_kafka::ErrorCode;
use posthouse_node::log::Log;
use posthouse_topics::assignments::{Assignment, InSync, assignment_of, survey_in_sync};

use super::Kafka;
use super::brokers::{Brokers, Node};

/// The ids of the nodes in an [`Assignment`].
#[derive(Clone, Default)]
pub(super) struct Assigned {
    pub(super) replicas: Vec<i32>,
    pub(super) adding: Vec<i32>,
    pub(super) removing: Vec<i32>,
}

/// Finds the nodes of partitions, and looks up each group once.
pub(super) struct Assignments<'a> {
    brokers: &'a Brokers,
    by_group: HashMap<u16, Assigned>,
}

pub(super) fn group_of(log: &Log) -> Option<u16> {
    Some(log.queue().definition.replication_group()?.get())
}

fn ids_of(brokers: &Brokers, names: &[String]) -> Vec<i32> {
    names.iter().filter_map(|name| brokers.id_of(name)).collect()
}

impl<'a> Assignments<'a> {
    pub(super) fn new(brokers: &'a Brokers) -> Self {
        Self { brokers, by_group: HashMap::new() }
    }

    pub(super) fn of(&mut self, log: &Log) -> Assigned {
        let (brokers, group) = (self.brokers, group_of(log));
        let find = || {
            let Assignment { replicas, adding, removing } = group
                .and_then(|group| assignment_of(&brokers.broker, group))
                .unwrap_or_else(|| Assignment { replicas: log.replicas(), ..Assignment::default() });
            let [replicas, adding, removing] = [replicas, adding, removing].map(|it| ids_of(brokers, &it));
            Assigned { replicas, adding, removing }
        };
        group.map_or_else(find, |group| self.by_group.entry(group).or_insert_with(find).clone())
    }
}

/// The nodes that serve clients now, and the replicas that keep up.
pub(super) struct Survey<'a> {
    pub(super) nodes: Vec<Node>,
    assignments: Assignments<'a>,
    in_sync: BTreeMap<u16, Vec<i32>>,
}

/// What Metadata says of a partition.
pub(super) struct PartitionState {
    pub(super) leader: Result<i32, ErrorCode>,
    pub(super) epoch: i32,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    pub(super) offline: Vec<i32>,
}

impl<'a> Survey<'a> {
    /// Asks all nodes. For a leader that is late, its last answer stands.
    pub(super) async fn take(kafka: &Kafka, brokers: &'a Brokers) -> Self {
        let (nodes, reports) = (brokers.list(), survey_in_sync(&brokers.broker));
        let (nodes, reports) = (nodes.await, reports.await);
        let numbered = |(group, report): (u16, InSync)| (group, ids_of(brokers, &report.nodes));
        let mut reports = reports.into_iter().map(numbered).collect();
        let mut in_sync = kafka.in_sync.lock();
        in_sync.append(&mut reports);
        Self { nodes, assignments: Assignments::new(brokers), in_sync: in_sync.clone() }
    }

    /// Clients expect every number, so a partition without a stream is one without a leader.
    pub(super) fn state_of(&mut self, log: Option<&Log>) -> PartitionState {
        let is_up = |id: &i32| self.nodes.iter().any(|node| node.id == *id);
        let leader = log.and_then(|log| self.assignments.brokers.leader_id(log)).filter(is_up);
        let replicas = log.map(|log| self.assignments.of(log).replicas).unwrap_or_default();
        let (mut in_sync, offline): (Vec<i32>, Vec<i32>) = replicas.iter().copied().partition(is_up);
        let reported = log.and_then(group_of).and_then(|group| self.in_sync.get(&group));
        in_sync.retain(|id| leader == Some(*id) || reported.is_some_and(|all| all.contains(id)));
        let epoch = log.and_then(Log::partition_epoch).unwrap_or(-1);
        PartitionState {
            leader: leader.ok_or(ErrorCode::LeaderNotAvailable),
            epoch,
            replicas,
            in_sync,
            offline,
        }
    }
}
