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

pub(crate) mod coordinating;
pub(crate) mod courier;
mod decider;
pub mod markers;
pub(crate) mod own;
mod serving;
pub(crate) mod sweeping;

use posthouse_vhosts::commit::parts::{CommitId, Part, Place};
use serde::{Deserialize, Serialize};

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

/// Reads a step of another node, and a note.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(input: &[u8]) {
    if let Ok(Order { step: Step::Prepare { part, .. } | Step::Decide { part, .. }, .. }) =
        serde_json::from_slice(input)
    {
        std::hint::black_box(part.messages());
    }
    std::hint::black_box((
        posthouse_vhosts::commit::book::read_head(input),
        posthouse_vhosts::commit::book::read_part(&bytes::Bytes::copy_from_slice(input)),
    ));
}
