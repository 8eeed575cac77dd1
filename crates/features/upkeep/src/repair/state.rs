//! What a node remembers of damage, repairs and scrubbing, until it stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::sync::Mutex;
use posthouse_storage::segment::SegmentId;
use serde::{Deserialize, Serialize};

use super::blocks::Block;
use super::comparing::Comparisons;

/// The state of a node's repairs.
#[derive(Default)]
pub struct Repairs {
    /// Held during a round, which waits for the disk and for other nodes.
    pub(super) damage: Mutex<Damage>,
    /// The groups that have damaged blocks.
    pub(super) damaged_groups: Mutex<BTreeSet<u16>>,
    pub(crate) comparisons: Comparisons,
    pub(super) row: Mutex<ScrubRow>,
    /// A pass is to begin as soon as none runs.
    pub(super) is_pass_wanted: AtomicBool,
    /// The groups whose replicas are to be discarded, and whether they may be by now.
    pub(super) parting: Mutex<BTreeMap<u16, bool>>,
}

#[derive(Default)]
pub(super) struct Damage {
    /// Damaged files that still have live blocks.
    pub(super) files: BTreeSet<SegmentId>,
    /// By queue and first number.
    pub(super) blocks: BTreeMap<(QueueId, Seq), Damaged>,
    /// Blocks that are replaced, but whose damaged form the newest checkpoint may still name.
    pub(super) unsaved: u64,
    pub(super) tried_at: Option<Instant>,
    pub(super) surveyed_at: Option<Instant>,
}

pub(super) struct Damaged {
    pub(super) block: Block,
    pub(super) problem: String,
    /// How far the replicas that lag behind the block have come, and since when.
    pub(super) lag: Option<(Vec<Seq>, Instant)>,
}

/// The scrubbing and the repairs of one node, since its start.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubRow {
    /// The node.
    pub node: String,
    /// `scrubbing`, `idle`, or `off` without scheduled passes.
    pub state: String,
    /// Complete passes.
    pub passes: u64,
    /// Bytes that all passes have verified, the running one included.
    pub scrubbed_bytes: u64,
    /// When the last complete pass ended, in milliseconds since the Unix epoch.
    pub last_pass_at: Option<u64>,
    /// How long it took.
    pub last_pass_ms: Option<u64>,
    /// The bytes that it verified.
    pub last_pass_bytes: Option<u64>,
    /// The repairs while it ran.
    pub last_pass_repairs: Option<u64>,
    /// Blocks and files that were repaired without a loss, however their damage was found.
    pub repairs: u64,
    /// Blocks that are damaged now.
    pub damaged_blocks: u64,
    /// Queues of which another replica has something that this node lacks.
    pub incomplete_queues: u64,
}

impl Repairs {
    /// Describes the damage that is not repaired yet, if there is any.
    pub fn defect(&self) -> Option<String> {
        let blocks = self.row.lock().damaged_blocks;
        (blocks > 0).then(|| format!("stored messages are damaged and not repaired yet (blocks: {blocks})"))
    }
}
