//! Which messages of a batch were refused.
//!
//! ```text
//! runs u32 | (first position u32 | messages u32) x runs |
//! ```
//!
//! If queues are sealed, this precedes: `0xffffffff | queues u32 | queue u64 x queues |`

use bytes::{Buf, BufMut};
use posthouse_model::ids::QueueId;

use crate::link::body::{self, Malformed};

const HAS_SEALED: [u8; 4] = [0xff; 4];

/// Positions of messages in a batch, counted from 0 over all its parts. Stored as runs, because a full queue refuses
/// every message.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Refused {
    /// The first position and the length of each, ascending and with gaps between them.
    runs: Vec<(u32, u32)>,
    /// The queues that have taken none of the messages, because they move to another group.
    pub(super) sealed: Vec<QueueId>,
}

impl Refused {
    /// Whether none was refused.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.sealed.is_empty()
    }

    /// Adds the sealed queues of the batch, whose messages are [returned](super::Answer::returned).
    #[must_use]
    pub fn with_sealed(self, sealed: Vec<QueueId>) -> Self {
        Self { sealed, ..self }
    }

    /// The positions, ascending.
    pub fn positions(&self) -> impl Iterator<Item = u32> + '_ {
        self.runs.iter().flat_map(|&(first, count)| first..first + count)
    }

    /// Returns the refusals among the `count` messages starting at `first`, relative to `first`.
    #[must_use]
    pub(crate) fn within(&self, first: u32, count: u32) -> Self {
        let end = first + count;
        let from = self.runs.partition_point(|run| run.0 + run.1 <= first);
        let runs = self.runs[from..].iter().take_while(|run| run.0 < end);
        let runs = runs.map(|&(start, length)| {
            let (start, stop) = (start.max(first), (start + length).min(end));
            (start - first, stop - start)
        });
        Self { runs: runs.collect(), sealed: Vec::new() }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if !self.sealed.is_empty() {
            out.put_slice(&HAS_SEALED);
            out.put_u32_le(self.sealed.len() as u32);
            self.sealed.iter().for_each(|queue| out.put_u64_le(queue.0));
        }
        out.put_u32_le(self.runs.len() as u32);
        for &(first, count) in &self.runs {
            out.put_u32_le(first);
            out.put_u32_le(count);
        }
    }

    pub(super) fn decode(from: &mut impl Buf) -> Result<Self, Malformed> {
        let mut sealed = Vec::new();
        if from.chunk().starts_with(&HAS_SEALED) {
            from.advance(HAS_SEALED.len());
            sealed = body::list(from, 8, |from| Ok(QueueId(from.try_get_u64_le()?)))?;
        }
        let mut free = Some(0);
        let runs = body::list(from, 8, |from| {
            let (first, count) = (from.try_get_u32_le()?, from.try_get_u32_le()?);
            let is_next = count > 0 && free.is_some_and(|free| first >= free);
            let end = first.checked_add(count).filter(|_| is_next);
            let end = end.ok_or(Malformed("refused positions in ascending runs"))?;
            free = end.checked_add(1);
            Ok((first, count))
        })?;
        Ok(Self { runs, sealed })
    }
}

impl FromIterator<u32> for Refused {
    /// Takes positions in any order, and more than once where several queues refused a message.
    fn from_iter<I: IntoIterator<Item = u32>>(positions: I) -> Self {
        let mut positions: Vec<u32> = positions.into_iter().collect();
        positions.sort_unstable();
        positions.dedup();
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for position in positions {
            match runs.last_mut() {
                Some((first, count)) if *first + *count == position => *count += 1,
                _ => runs.push((position, 1)),
            }
        }
        Self { runs, sealed: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_is_stable() {
        let mut bytes = Vec::new();
        [5, 2, 3, 3].into_iter().collect::<Refused>().encode(&mut bytes);
        assert_eq!(bytes, [2, 0, 0, 0, 2, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0, 0]);
    }

    proptest! {
        #[test]
        fn positions_are_kept(
            positions in prop::collection::vec(0..40u32, 0..40),
            first in 0..40u32,
            count in 0..40u32,
        ) {
            let refused: Refused = positions.iter().copied().collect();
            let expected: BTreeSet<u32> = positions.into_iter().collect();
            prop_assert!(refused.positions().eq(expected.iter().copied()));
            let part = expected.range(first..first + count).map(|position| position - first);
            prop_assert!(refused.within(first, count).positions().eq(part));
            let mut bytes = Vec::new();
            refused.encode(&mut bytes);
            prop_assert_eq!(Refused::decode(&mut &bytes[..]), Ok(refused));
        }

        #[test]
        fn any_runs_are_ascending_or_refused(runs in prop::collection::vec((0..9u32, 0..4u32), 0..4)) {
            let bytes: Vec<u8> = [runs.len() as u32].into_iter().chain(runs.iter().flat_map(|run| [run.0, run.1]))
                .flat_map(u32::to_le_bytes).collect();
            if let Ok(refused) = Refused::decode(&mut &bytes[..]) {
                prop_assert_eq!(refused.positions().collect::<Refused>(), refused);
            }
        }
    }

    #[test]
    fn positions_beyond_u32_are_refused() {
        let mut bytes = vec![1, 0, 0, 0];
        bytes.extend([0xff; 4]);
        bytes.extend([1, 0, 0, 0]);
        assert!(Refused::decode(&mut &bytes[..]).is_err());
    }
}
