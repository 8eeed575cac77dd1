//! Sums of usage by kind.

use std::collections::BTreeMap;

use crate::limits::{AtLimit, Kind};

/// The fill from which operators are warned.
const WARNING_PERCENT: u64 = 80;

/// How much of one limit is used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fill {
    /// What has the limit, such as a queue; empty for the virtual host or the node as a whole.
    pub object: String,
    /// The usage, in the unit of the limit.
    pub used: u64,
    /// The limit.
    pub max: u64,
}

fn ratio(used: u64, max: u64) -> f64 {
    used as f64 / max.max(1) as f64
}

impl Fill {
    /// The used part, which is 1 at the limit.
    pub fn ratio(&self) -> f64 {
        ratio(self.used, self.max)
    }

    /// The used part in percent, rounded down.
    pub fn percent(&self) -> u64 {
        self.used.saturating_mul(100) / self.max.max(1)
    }

    /// Whether operators are warned.
    pub fn is_near(&self) -> bool {
        self.percent() >= WARNING_PERCENT
    }
}

/// The usage of one kind on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// How many things there are.
    pub count: usize,
    /// The bytes of their memory.
    pub bytes: usize,
    /// The fullest of the kind's limits.
    pub fill: Option<Fill>,
    /// Refusals since the start.
    pub refused: u64,
    /// Things that were forgotten early since the start.
    pub forgotten: u64,
}

/// Adds up what a review finds.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub(super) kinds: BTreeMap<Kind, Usage>,
    /// Whether another node leads the queue that is being counted.
    pub(super) is_following: bool,
    /// The bytes that such other nodes charge to `max-stored-bytes`.
    pub(super) followed_bytes: usize,
}

impl Tally {
    /// Adds things, and the bytes of their memory that nothing else counts.
    pub fn add(&mut self, kind: Kind, count: usize, bytes: usize) {
        if count == 0 && bytes == 0 {
            return;
        }
        let usage = self.of(kind);
        usage.count += count;
        usage.bytes += bytes;
        if self.is_following && kind.at_limit() == AtLimit::Refuses {
            self.followed_bytes += bytes;
        }
    }

    /// Notes a [`Fill`]. The fullest of each kind is kept.
    pub fn fill(&mut self, kind: Kind, object: &str, used: u64, max: u64) {
        if used == 0 {
            return;
        }
        let fullest = &mut self.of(kind).fill;
        if fullest.as_ref().is_none_or(|fullest| fullest.ratio() < ratio(used, max)) {
            *fullest = Some(Fill { object: object.to_owned(), used, max });
        }
    }

    pub(super) fn of(&mut self, kind: Kind) -> &mut Usage {
        self.kinds.entry(kind).or_default()
    }
}
