//! Changes with their numbers, as encoded in entries. Little-endian:
//!
//! ```text
//! node u64 | boot u32 | number of the first u64 | (length u32 | change) x changes |
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Where a change comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The node that proposed it.
    pub node: u64,
    /// That node's boot number.
    pub boot: u32,
    /// Its place among the changes since that start, from 1.
    pub number: u64,
}

/// Encodes several changes from one node as an entry.
pub(crate) fn encode(first: Origin, changes: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u64_le(first.node);
    out.put_u32_le(first.boot);
    out.put_u64_le(first.number);
    for change in changes {
        // A change has at most the definitions of one import.
        out.put_u32_le(change.len() as u32);
        out.put_slice(change);
    }
    out.freeze()
}

/// Decodes an entry's changes; `None` if it is malformed.
pub(crate) fn decode(mut entry: Bytes) -> Option<Vec<(Origin, Bytes)>> {
    let (node, boot) = (entry.try_get_u64_le().ok()?, entry.try_get_u32_le().ok()?);
    let mut number = entry.try_get_u64_le().ok()?;
    let mut changes = Vec::new();
    while !entry.is_empty() {
        let length = entry.try_get_u32_le().ok()? as usize;
        if length > entry.len() {
            return None;
        }
        changes.push((Origin { node, boot, number }, entry.split_to(length)));
        number = number.checked_add(1)?;
    }
    Some(changes)
}

/// The last change of each node that was applied: a repeated one is not applied again.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Applied(BTreeMap<u64, (u32, u64)>);

impl Applied {
    /// The number of the last change that was applied of this start of a node; 0 for none.
    pub fn last_of(&self, node: u64, boot: u32) -> u64 {
        self.0.get(&node).filter(|(known, _)| *known == boot).map_or(0, |(_, number)| *number)
    }

    /// Records a change. Returns false when it was applied before.
    pub(super) fn note(&mut self, Origin { node, boot, number }: Origin) -> bool {
        let last = self.0.entry(node).or_default();
        let is_new = (boot, number) > *last;
        *last = (boot, number).max(*last);
        is_new
    }

    /// Encodes `(node u64 | boot u32 | number u64) x nodes`, after their count as u32.
    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.0.len() as u32);
        for (node, (boot, number)) in &self.0 {
            out.put_u64_le(*node);
            out.put_u32_le(*boot);
            out.put_u64_le(*number);
        }
    }

    /// Decodes the output of [`Self::put`].
    pub(crate) fn take(bytes: &mut Bytes) -> Option<Self> {
        let count = bytes.try_get_u32_le().ok()?;
        let one = |_| {
            let node = bytes.try_get_u64_le().ok()?;
            Some((node, (bytes.try_get_u32_le().ok()?, bytes.try_get_u64_le().ok()?)))
        };
        (0..count).map(one).collect::<Option<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(boot: u32, number: u64) -> Origin {
        Origin { node: 7, boot, number }
    }

    #[test]
    fn changes_are_read_back_with_their_numbers() {
        let changes = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let entry = encode(origin(2, 5), &changes);
        assert_eq!(entry[..24], [7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0]);
        let numbered: Vec<_> = (5..).map(|number| origin(2, number)).zip(changes).collect();
        assert_eq!(decode(entry.clone()), Some(numbered));
        assert_eq!(decode(entry.slice(..entry.len() - 1)), None);
        assert_eq!(decode(entry.slice(..10)), None);
    }

    #[test]
    fn entry_whose_numbers_overflow_is_malformed() {
        assert_eq!(decode(encode(origin(2, u64::MAX), &[Bytes::new(), Bytes::new()])), None);
    }

    #[test]
    fn repeated_change_is_noticed() {
        let mut applied = Applied::default();
        assert!(applied.note(origin(1, 1)) && applied.note(origin(1, 2)));
        assert!(!applied.note(origin(1, 2)) && !applied.note(origin(1, 1)));
        assert!(applied.note(origin(2, 1)), "the node was started again");
        assert!(!applied.note(origin(1, 3)), "this came late");
        assert_eq!((applied.last_of(7, 2), applied.last_of(7, 1), applied.last_of(8, 2)), (1, 0, 0));
        let mut bytes = BytesMut::new();
        applied.put(&mut bytes);
        assert_eq!(Applied::take(&mut bytes.freeze()), Some(applied));
    }
}
