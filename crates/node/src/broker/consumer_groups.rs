//! The interface through which operators see the consumer groups of Kafka's clients.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

/// A consumer group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupRow {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The node that coordinates it.
    pub node: String,
    /// `consumer` if the coordinator assigns its partitions, and `classic` if a member does.
    #[serde(rename = "type")]
    pub group_type: &'static str,
    /// Kafka's name of its phase, such as `Stable`.
    pub state: &'static str,
    /// What its members are, such as `consumer`.
    pub protocol_type: String,
    /// How they share the partitions, such as `range`.
    pub protocol: String,
    /// How many rebalances it has had.
    pub generation: i32,
    /// See [`GroupDelay::delay_seconds`].
    pub delay_seconds: u64,
    /// See [`GroupDelay::is_behind`].
    pub is_behind: bool,
    /// Its members, by id.
    pub members: Vec<MemberRow>,
    /// The partitions for which it has an offset or a member, in order.
    pub partitions: Vec<PartitionRow>,
}

impl GroupRow {
    /// The sum of the lags that are known.
    pub fn lag(&self) -> u64 {
        self.partitions.iter().filter_map(|partition| partition.lag).sum()
    }
}

/// How far a consumer group was behind when that was last measured.
#[derive(Clone, Debug, Serialize)]
pub struct GroupDelay {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// How many members it has.
    pub member_count: usize,
    /// See [`GroupRow::lag`].
    pub lag: u64,
    /// How long the oldest record that it has yet to commit has waited, at least.
    pub delay_seconds: u64,
    /// Whether that is longer than the settings allow.
    #[serde(skip)]
    pub is_behind: bool,
}

impl GroupDelay {
    /// Summarizes a group.
    pub fn of(group: &GroupRow, delay: Duration, is_behind: bool) -> Self {
        let (vhost, name, member_count) = (group.vhost.clone(), group.name.clone(), group.members.len());
        Self { vhost, name, member_count, lag: group.lag(), delay_seconds: delay.as_secs(), is_behind }
    }
}

/// A member of a consumer group.
#[derive(Clone, Debug, Serialize)]
pub struct MemberRow {
    /// Its id.
    pub id: String,
    /// The name of a static member.
    pub instance_id: Option<String>,
    /// What its client calls itself.
    pub client_id: String,
    /// The address of its client.
    pub host: String,
    /// The protocol that it speaks: `classic` or `consumer`.
    #[serde(rename = "type")]
    pub member_type: &'static str,
}

/// A consumer group's progress in a partition.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PartitionRow {
    /// The topic.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The id of the member that it is assigned to.
    pub member: Option<String>,
    /// The next offset to read, as committed.
    pub offset: Option<i64>,
    /// When that was, in milliseconds since the Unix epoch.
    pub committed_at: Option<u64>,
    /// The offset after the partition's last record; none if its leader does not answer.
    pub end_offset: Option<u64>,
    /// The offsets from the committed one, or else the partition's first, to the end.
    pub lag: Option<u64>,
    /// The id of the partition's stream.
    #[serde(skip)]
    pub stream: u64,
    /// The offset of its last record that is of no open or aborted transaction, if that is known.
    #[serde(skip)]
    pub last_committed: Option<u64>,
}

/// An operator's change of a group's offset in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OffsetChange {
    /// The topic.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The committed offset that the operator has seen.
    pub offset: Option<i64>,
    /// The next offset that the group is to read.
    pub new_offset: u64,
}

/// Why a consumer group is not reset or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRefusal {
    /// This node coordinates no such group.
    NotHere,
    /// It has members, or is part of an open transaction.
    InUse,
    /// An offset is no longer the one that the operator has seen, or its partition is gone.
    Changed,
    /// The change could not be stored.
    Unavailable,
}

/// How much a listing tells of each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// The rows have no partitions.
    Groups,
    /// The rows are complete.
    Partitions,
}

/// Rows that are made a few at a time. Taking one may block while the leaders of its partitions are asked.
pub type GroupRows = Box<dyn Iterator<Item = GroupRow> + Send>;

/// The consumer groups that this node coordinates.
pub trait ConsumerGroups: Debug + Send + Sync {
    /// Lists the wanted groups of these virtual hosts, by virtual host and name.
    fn list(
        &self,
        vhosts: &[Arc<VirtualHost>],
        depth: Depth,
        is_wanted: &mut dyn FnMut(&str, &str) -> bool,
    ) -> GroupRows;

    /// Blocks for up to a second while groups of these virtual hosts have no coordinator, or only while the named
    /// group has none. Returns false if a coordinator is still missing.
    fn await_coordinators(&self, vhosts: &[Arc<VirtualHost>], group: Option<&str>) -> bool;

    /// Lists the groups that are behind. It neither blocks nor visits partitions.
    fn behind(&self) -> Vec<GroupDelay>;

    /// Makes all of these changes or none. Blocks until they are stored.
    fn reset(
        &self,
        vhost: &Arc<VirtualHost>,
        name: &str,
        changes: &[OffsetChange],
    ) -> Result<(), GroupRefusal>;

    /// Deletes a group with its offsets. Blocks until that is stored.
    fn delete(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<(), GroupRefusal>;
}
