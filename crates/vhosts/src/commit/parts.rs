//! The places of a commit, and the part that each place records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use posthouse_cluster::lanes::Messages;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, with_flags};
use posthouse_model::name::Name;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::commit::attached::Attached;
use crate::queue::handle::QueueHandle;
use crate::vhost::replies;

/// Identifies one attempt to commit. The deciding place draws it at random.
pub type CommitId = u64;

/// Where changes of queues are recorded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// The log of the node with this number.
    Node(u16),
    /// A replication group or a database.
    Group(u16),
}

/// What a transaction does in one place.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The messages that it adds.
    pub batches: Vec<Batch>,
    /// Those that it removes.
    pub removals: Removals,
    /// Whether a schedule moves the messages. They enter even full queues, and those that it removes are ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_move: bool,
}

/// Acknowledged deliveries, by the ids of their queues.
pub type Removals = Vec<(u64, Vec<(Seq, Seq)>)>;

/// Messages for the same queues; see `Messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The ids of the queues.
    pub queues: Vec<u64>,
    /// The virtual host, if the messages are direct replies.
    pub replies_in: Option<String>,
    /// Whether the publisher numbers its messages.
    pub is_numbered: bool,
    /// The messages.
    #[serde(serialize_with = "write_records", deserialize_with = "read_records")]
    pub records: Bytes,
}

/// What a place remembers of a commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Head {
    /// Its part waits for a decision.
    Prepared {
        /// The place that decides the commit.
        decider: Place,
    },
    /// It has decided to commit.
    Committed {
        /// The node that coordinates the commit.
        coordinator: Place,
        /// The places that have prepared their parts.
        others: Vec<Place>,
    },
}

impl Batch {
    /// Addresses records to queues, with one batch for each of their places.
    pub fn by_place<'a>(
        queues: impl Iterator<Item = (Place, &'a QueueHandle)>,
        records: &Bytes,
        is_numbered: bool,
    ) -> BTreeMap<Place, Self> {
        let mut batches = BTreeMap::new();
        for (place, queue) in queues {
            let batch = batches.entry(place).or_insert_with(|| Self {
                queues: Vec::new(),
                replies_in: replies::vhost_of_way(queue).map(|vhost| vhost.to_string()),
                is_numbered,
                records: records.clone(),
            });
            batch.queues.push(queue.id.0);
        }
        batches
    }
}

impl Part {
    /// An empty part of a schedule's move.
    pub fn of_move() -> Self {
        Self { is_move: true, ..Self::default() }
    }

    /// The size of its records and removals.
    pub fn bytes(&self) -> u64 {
        let ranges = self.removals.iter().map(|(_, ranges)| size_of_val(&ranges[..]));
        self.batches.iter().map(|batch| batch.records.len()).chain(ranges).sum::<usize>() as u64
    }

    /// The queues that it changes.
    pub fn queues(&self) -> impl Iterator<Item = QueueId> {
        let targets = self.batches.iter().flat_map(|batch| &batch.queues);
        targets.chain(self.removals.iter().map(|(queue, _)| queue)).map(|queue| QueueId(*queue))
    }

    /// For a part that a crash may have undone. The queues of a node's log deliver messages before they are on disk.
    pub fn mark_as_redelivered(&mut self) {
        for batch in &mut self.batches {
            batch.records = with_flags(&batch.records, FLAG_MAYBE_DELIVERED).into();
        }
    }

    /// Its batches, in the form that lanes carry.
    pub fn messages(&self) -> Vec<Messages> {
        let of_batch = |batch: &Batch| Messages {
            queues: batch.queues.iter().map(|id| QueueId(*id)).collect(),
            replies_in: batch.replies_in.as_deref().map(Name::truncated),
            is_numbered: batch.is_numbered,
            count: Records::new(&batch.records).count() as u32,
            records: batch.records.clone(),
            ..Messages::default()
        };
        self.batches.iter().map(of_batch).collect()
    }
}

fn write_records<S: Serializer>(records: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    Attached(records.clone()).serialize(to)
}

fn read_records<'a, D: Deserializer<'a>>(from: D) -> Result<Bytes, D::Error> {
    let Attached(records) = Attached::deserialize(from)?;
    match Records::new(&records).map(|record| record.len()).sum::<usize>() == records.len() {
        true => Ok(records),
        false => Err(D::Error::custom("expected complete records")),
    }
}

/// How long another place may hold up the thread for a small step. A ticket lasts longer.
pub const PATIENCE: Duration = Duration::from_secs(3);
