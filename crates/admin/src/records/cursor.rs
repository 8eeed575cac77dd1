//! Where a reading stands between its steps. Callers hold the text, so nothing in it is trusted.
//!
//! ```text
//! cursor = position, joined by "_"      position = partition.start.length.time.window, in hexadecimal
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Where a reading stands in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The offsets that are left.
    pub(super) left: Range<u64>,
    /// The time that the reading has reached, which decides whose turn it is.
    pub(super) time_ms: u64,
    /// How many offsets the next backward scan covers.
    pub(super) window: u64,
}

impl Position {
    pub(super) fn remaining(&self) -> u64 {
        self.left.end.saturating_sub(self.left.start)
    }
}

pub(super) fn write<'a>(positions: impl Iterator<Item = (usize, &'a Position)>) -> String {
    let texts = positions.map(|(partition, at)| {
        format!("{partition:x}.{:x}.{:x}.{:x}.{:x}", at.left.start, at.remaining(), at.time_ms, at.window)
    });
    texts.collect::<Vec<_>>().join("_")
}

pub(crate) fn parse(text: &str) -> Option<BTreeMap<usize, Position>> {
    let mut positions = BTreeMap::new();
    for position in text.split('_') {
        let mut numbers = position.splitn(5, '.');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        let (partition, start) = (usize::try_from(next()?).ok()?, next()?);
        let left = start..start.checked_add(next()?)?;
        positions.insert(partition, Position { left, time_ms: next()?, window: next()? });
    }
    Some(positions)
}
