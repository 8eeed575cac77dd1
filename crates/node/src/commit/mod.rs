//! Commits a transaction whose queues are in several *places*, or in another one than the session's own log. A place
//! records changes atomically: it is the log of a node, a replication group or a database.
//!
//! This is two-phase commit, in which one place decides. The session's node only coordinates and stores
//! nothing, so its failure blocks no one.
//!
//! ```text
//! coordinator                      deciding place                 each other place
//!   Open ------------------------> makes a ticket, in memory
//!   Prepare -----------------------------------------------------> seizes its deliveries, reserves capacity,
//!                                                                  and records its part as a note
//!   Decide ----------------------> uses up the ticket; records
//!                                  its part and a note at once
//!   Finish ------------------------------------------------------> records its part and deletes the note at once
//!   Forget ----------------------> deletes the note
//! ```
//!
//! * A commit has happened if and only if the deciding place has recorded its note. That needs the ticket, which
//!   expires, and ends with the leadership that made it. So without ticket and note it never happens.
//! * A place whose note stays asks the deciding one. That keeps its own note until all others have finished
//!   and the coordinator has stopped asking.
//! * Each step can be repeated. An answer that rests on the absence of a note is given after a record of the place is
//!   applied, which a deposed leader cannot achieve.
//!
//! The steps are one command. A note has the key `"commit" | id u64`, little-endian. Its value is a `Head`
//! in JSON, and for a prepared part a line feed and the [`Part`] with its records
//! [attached](crate::cluster::requests::relay::Attached).

pub(crate) mod book;
pub(crate) mod coordinating;
pub mod copies;
pub(crate) mod courier;
mod decider;
pub(crate) mod markers;
pub(crate) mod own;
mod serving;
pub(crate) mod sweeping;

use std::collections::BTreeMap;

use bytes::Bytes;
use posthouse_cluster::lanes::Messages;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, with_flags};
use posthouse_model::name::Name;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::requests::attached::Attached;
use crate::cluster::shared::replies;
use crate::queue::handle::QueueHandle;

/// Identifies one attempt to commit. The deciding place draws it at random.
type CommitId = u64;

/// Where changes of queues are recorded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Place {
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
    is_move: bool,
}

/// Acknowledged deliveries, by the ids of their queues.
type Removals = Vec<(u64, Vec<(Seq, Seq)>)>;

/// Messages for the same queues; see `Messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The ids of the queues.
    pub queues: Vec<u64>,
    replies_in: Option<String>,
    is_numbered: bool,
    /// The messages.
    #[serde(serialize_with = "write_records", deserialize_with = "read_records")]
    pub records: Bytes,
}

/// What a place remembers of a commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Head {
    /// Its part waits for a decision.
    Prepared { decider: Place },
    /// It has decided to commit.
    Committed { coordinator: Place, others: Vec<Place> },
}

/// A step for the leader of a place.
#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    place: Place,
    step: Step,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    /// Makes a ticket, which lasts long enough to prepare so many bytes.
    Open {
        bytes: u64,
    },
    Prepare {
        id: CommitId,
        decider: Place,
        part: Part,
    },
    Decide {
        id: CommitId,
        coordinator: Place,
        others: Vec<Place>,
        part: Part,
    },
    /// Asks the deciding place for the outcome.
    Ask {
        id: CommitId,
    },
    Finish {
        id: CommitId,
        is_committed: bool,
    },
    /// Asks the coordinator whether it is done.
    Await {
        id: CommitId,
    },
    Forget {
        id: CommitId,
    },
}

/// The outcome of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Opened(CommitId),
    /// The step is done, or the commit has happened.
    Done,
    /// Not now. After a `Prepare` or a `Decide`, only a new attempt can succeed.
    Later,
    /// Some of the deliveries are not unacknowledged.
    Gone,
    /// A queue is full or was replaced, or the commit never happens.
    Refused,
}

impl Batch {
    /// Addresses records to queues, with one batch for each of their places.
    pub(crate) fn by_place<'a>(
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
    pub(crate) fn of_move() -> Self {
        Self { is_move: true, ..Self::default() }
    }

    fn bytes(&self) -> u64 {
        let ranges = self.removals.iter().map(|(_, ranges)| size_of_val(&ranges[..]));
        self.batches.iter().map(|batch| batch.records.len()).chain(ranges).sum::<usize>() as u64
    }

    /// The queues that it changes.
    fn queues(&self) -> impl Iterator<Item = QueueId> {
        let targets = self.batches.iter().flat_map(|batch| &batch.queues);
        targets.chain(self.removals.iter().map(|(queue, _)| queue)).map(|queue| QueueId(*queue))
    }

    /// For a part that a crash may have undone. The queues of a node's log deliver messages before they are on disk.
    fn mark_as_redelivered(&mut self) {
        for batch in &mut self.batches {
            batch.records = with_flags(&batch.records, FLAG_MAYBE_DELIVERED).into();
        }
    }

    fn messages(&self) -> Vec<Messages> {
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

/// Reads a step of another node, and a note.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(input: &[u8]) {
    if let Ok(Order { step: Step::Prepare { part, .. } | Step::Decide { part, .. }, .. }) =
        serde_json::from_slice(input)
    {
        std::hint::black_box(part.messages());
    }
    std::hint::black_box((book::read_head(input), book::read_part(&Bytes::copy_from_slice(input))));
}
