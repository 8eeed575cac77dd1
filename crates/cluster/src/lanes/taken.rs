//! Which batches a group has taken: the same on every replica, because it changes with the entries that bring the
//! messages.
//!
//! In an entry, and in a checkpoint, a batch is a note. The last note for each key wins, which retains a node's last
//! [`WINDOW_BATCHES`] batches. Little-endian:
//!
//! ```text
//! key:   node u64 | batch number modulo 64 u8 |
//! value: version u8 | boot u32 | batch number u64 | refused |
//! ```

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut};

use super::WINDOW_BATCHES;
use super::refused::Refused;
use crate::link::body::{self, Malformed};

const VERSION: u8 = 1;

/// Records that an entry contains the accepted messages of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mark {
    /// The node that sent it.
    pub(super) node: u64,
    /// How often that node had been started.
    pub(super) boot: u32,
    /// The batch's number.
    pub(super) number: u64,
    /// Its messages that did not enter all their queues.
    pub(super) refused: Refused,
}

/// The batches that a group has taken from each node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Taken {
    lanes: BTreeMap<u64, Lane>,
}

/// The batches from one node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Lane {
    pub(super) boot: u32,
    /// The number of the last one.
    pub(super) last: u64,
    /// Refusals in the last [`WINDOW_BATCHES`] batches, by batch number. The node may not have received them yet.
    pub(super) refused: VecDeque<(u64, Refused)>,
}

impl Taken {
    /// Applies an entry's mark. Every replica does so, in the order of the log.
    pub fn apply(&mut self, mark: &Mark) {
        let lane = self.lanes.entry(mark.node).or_default();
        if lane.boot != mark.boot {
            *lane = Lane { boot: mark.boot, ..Lane::default() };
        }
        lane.take(mark.number, &mark.refused);
    }

    pub(super) fn lane(&self, node: u64) -> Option<&Lane> {
        self.lanes.get(&node)
    }

    /// Returns marks that reproduce this state, for a checkpoint.
    pub fn marks(&self) -> impl Iterator<Item = Mark> + '_ {
        self.lanes.iter().flat_map(|(&node, lane)| {
            let is_last = |(number, _): &&(u64, Refused)| *number == lane.last;
            let last = lane.refused.back().filter(is_last).is_none().then(|| (lane.last, Refused::default()));
            let marks = lane.refused.iter().cloned().chain(last);
            marks.map(move |(number, refused)| Mark { node, boot: lane.boot, number, refused })
        })
    }
}

impl FromIterator<Mark> for Taken {
    /// Takes the marks of a checkpoint and of the entries after it, in any order.
    fn from_iter<I: IntoIterator<Item = Mark>>(marks: I) -> Self {
        let (mut taken, mut marks) = (Self::default(), Vec::from_iter(marks));
        marks.sort_unstable_by_key(|mark| (mark.node, mark.boot, mark.number));
        marks.iter().for_each(|mark| taken.apply(mark));
        taken
    }
}

impl Lane {
    fn take(&mut self, number: u64, refused: &Refused) {
        self.last = number;
        while self.refused.front().is_some_and(|(old, _)| old + WINDOW_BATCHES as u64 <= number) {
            self.refused.pop_front();
        }
        if !refused.is_empty() {
            self.refused.push_back((number, refused.clone()));
        }
    }
}

impl Mark {
    /// Encodes the mark as the key and value of a note.
    pub fn to_note(&self) -> (Vec<u8>, Vec<u8>) {
        let (mut key, mut value) = (Vec::new(), vec![VERSION]);
        key.put_u64_le(self.node);
        key.put_u8((self.number % WINDOW_BATCHES as u64) as u8);
        value.put_u32_le(self.boot);
        value.put_u64_le(self.number);
        self.refused.encode(&mut value);
        (key, value)
    }

    /// Reads a note.
    ///
    /// # Errors
    /// The note is malformed.
    pub fn of_note(mut key: &[u8], mut value: &[u8]) -> Result<Self, Malformed> {
        let (node, place) = (key.try_get_u64_le()?, key.try_get_u8()?);
        body::end(&key)?;
        if value.try_get_u8()? != VERSION {
            return Err(Malformed("version 1"));
        }
        let (boot, number) = (value.try_get_u32_le()?, value.try_get_u64_le()?);
        let refused = Refused::decode(&mut value)?;
        body::end(&value)?;
        let mark = Self { node, boot, number, refused };
        let is_in_place = u64::from(place) == number % WINDOW_BATCHES as u64;
        if is_in_place { Ok(mark) } else { Err(Malformed("a batch in its place")) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    fn mark() -> impl Strategy<Value = Mark> {
        let refused = prop::collection::vec(0..99u32, 0..5);
        (0..3u64, 1..3u32, 1..200u64, refused).prop_map(|(node, boot, number, refused)| Mark {
            node,
            boot,
            number,
            refused: refused.into_iter().collect(),
        })
    }

    #[test]
    fn encoding_is_stable() {
        let mark = Mark { node: 2, boot: 3, number: 68, refused: [5].into_iter().collect() };
        let (key, value) = mark.to_note();
        assert_eq!(key, b"\x02\0\0\0\0\0\0\0\x04");
        assert_eq!(value, b"\x01\x03\0\0\0\x44\0\0\0\0\0\0\0\x01\0\0\0\x05\0\0\0\x01\0\0\0");
    }

    #[test]
    fn refusals_are_kept_as_long_as_their_batch_may_be_unanswered() {
        let mut taken = Taken::default();
        for number in 1..=100 {
            taken.apply(&Mark { node: 1, boot: 1, number, refused: [0].into_iter().collect() });
        }
        let lane = taken.lane(1).unwrap();
        assert_eq!((lane.last, lane.refused.len(), lane.refused[0].0), (100, WINDOW_BATCHES, 37));
        taken.apply(&Mark { node: 1, boot: 2, number: 1, refused: Refused::default() });
        assert_eq!(taken.lane(1), Some(&Lane { boot: 2, last: 1, refused: VecDeque::new() }));
    }

    proptest! {
        #[test]
        fn last_note_of_each_key_restores_the_state(
            batches in prop::collection::vec((0..3u64, any::<bool>(), any::<bool>()), 0..300),
            checkpoint in 0..300usize,
        ) {
            let (mut taken, mut notes, mut next) = (Taken::default(), HashMap::new(), [(1, 1); 3]);
            for (at, (node, refuses, restarts)) in batches.into_iter().enumerate() {
                if at == checkpoint {
                    notes = taken.marks().map(|mark| mark.to_note()).collect();
                }
                let (boot, number) = &mut next[node as usize];
                if restarts && *number > 70 {
                    (*boot, *number) = (*boot + 1, 1);
                }
                let refused = refuses.then_some(7).into_iter().collect();
                let mark = Mark { node, boot: *boot, number: *number, refused };
                *number += 1;
                taken.apply(&mark);
                notes.extend([mark.to_note()]);
            }
            let read: Taken = notes.iter().map(|(key, value)| Mark::of_note(key, value).unwrap()).collect();
            prop_assert_eq!(read, taken);
        }

        #[test]
        fn any_bytes_are_read_or_refused(
            mark in mark(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            end in any::<prop::sample::Index>(),
        ) {
            let (key, mut value) = mark.to_note();
            prop_assert_eq!(Mark::of_note(&key, &value), Ok(mark));
            changes.iter().for_each(|(at, byte)| { let at = at.index(value.len()); value[at] = *byte });
            value.truncate(end.index(value.len() + 1));
            if let Ok(mark) = Mark::of_note(&key, &value) {
                prop_assert_eq!(mark.to_note(), (key, value));
            }
        }
    }
}
