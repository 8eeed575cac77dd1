//! What the broker knows of Kafka's coordinators: the internal streams whose tables they store their state in, and the
//! interface through which operators see their consumer groups.

use std::fmt::Debug;
use std::hash::Hasher;
use std::sync::{Arc, Weak};

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use serde::Serialize;

use crate::broker::Broker;
use crate::broker::declare::QueueDeclaration;
use crate::cluster::shared::claims::Claim;
use crate::queue::role::COORDINATOR_PREFIX;
use crate::session::client::Client;
use crate::session::positions::Positions;
use crate::session::reply::Reply;
use crate::vhost::VirtualHost;

/// The last letters of the streams' names. Consecutive letters give consecutive replication groups. Stored groups and
/// transactional ids are found by their number, so it cannot change.
const LETTERS: &[u8] = b"abcdefghijkl";

/// The names of the coordinators' streams in each virtual host. A stream exists from its first use on.
pub fn coordinator_streams() -> impl Iterator<Item = String> {
    LETTERS.iter().map(|letter| stream_name(*letter))
}

/// The stream whose leader coordinates a consumer group or a transactional id.
pub fn coordinator_stream_of(name: &str) -> String {
    let mut hash = fnv::FnvHasher::default();
    hash.write(name.as_bytes());
    stream_name(LETTERS[(hash.finish() % LETTERS.len() as u64) as usize])
}

fn stream_name(letter: u8) -> String {
    format!("{COORDINATOR_PREFIX}{}", char::from(letter))
}

/// A consumer group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupRow {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The node that coordinates it.
    pub node: String,
    /// Kafka's name of its phase, such as `Stable`.
    pub state: &'static str,
    /// What its members are, such as `consumer`.
    pub protocol_type: String,
    /// How they share the partitions, such as `range`.
    pub protocol: String,
    /// How many rebalances it has had.
    pub generation: i32,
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
}

/// Why a consumer group is not deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRefusal {
    /// This node coordinates no such group.
    NotHere,
    /// It has members, or is part of an open transaction.
    InUse,
    /// The deletion could not be stored.
    Unavailable,
}

/// The consumer groups that this node coordinates.
pub trait ConsumerGroups: Debug + Send + Sync {
    /// Lists the wanted groups of these virtual hosts. Blocks while it asks the leaders of their partitions.
    fn list(
        &self,
        vhosts: &[Arc<VirtualHost>],
        is_wanted: &mut dyn FnMut(&str, &str) -> bool,
    ) -> Vec<GroupRow>;

    /// Deletes a group with its offsets. Blocks until that is stored.
    fn delete(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<(), GroupRefusal>;
}

impl Broker {
    /// Shows consumer groups to operators. Only the first call has an effect.
    pub fn show_consumer_groups(&self, groups: Weak<dyn ConsumerGroups>) {
        let _ = self.consumer_groups.set(groups);
    }

    /// The consumer groups of this node; none unless it listens for Kafka's clients.
    pub fn consumer_groups(&self) -> Option<Arc<dyn ConsumerGroups>> {
        self.consumer_groups.get()?.upgrade()
    }

    /// Declares one of the [`coordinator_streams`]. The reply comes when the definition is stored.
    pub fn declare_coordinator_stream(
        self: &Arc<Self>,
        vhost: &Arc<VirtualHost>,
        name: &str,
    ) -> Reply<Result<(), BrokerError>> {
        let mut client = Client::operator(self.clone(), vhost.clone());
        let arguments = FieldTable(vec![(QUEUE_TYPE.to_owned(), FieldValue::string("stream"))]);
        let declaration =
            QueueDeclaration { name: name.to_owned(), durable: true, arguments, ..Default::default() };
        Reply::new(async move {
            let mut claim = Claim::default();
            let declared = loop {
                match client.claim_queue(&mut claim, &declaration)? {
                    Some(declared) => break declared,
                    None => client.waker().notified().await,
                }
            };
            let stored = Positions { meta: declared.queue.defined_at(), ..Positions::default() };
            client.broker.until_passed(client.waker(), stored).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_streams() {
        // FNV-1a of "a" is 0xaf63dc4c8601ec8c, and that of "foobar" 0x85944171f73967e8.
        assert_eq!(coordinator_stream_of("a"), "amq.posthouse.coordinator.e");
        assert_eq!(coordinator_stream_of("foobar"), "amq.posthouse.coordinator.a");
    }
}
