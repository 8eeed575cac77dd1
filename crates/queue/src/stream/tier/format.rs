//! The note and the index of an object. An object is a row of *units*, which its store frames and verifies: the records
//! of each block, and then the index. All numbers are u64; a place is the start and the end of a unit in the object.
//!
//! ```text
//! key:   kind 14 | the offset after its last message
//! value: its first offset | bytes of records | last arrival, ms | greatest time of a producer, ms | uploaded, ms |
//!        flags | the place of the index | shares | the store's handle
//! flags: 1 it is small, 2 some messages have a producer's time, 4 all have, 8 it has shares
//! shares: their length in bytes | (user u16 | bytes u32, both little-endian) x users
//!
//! index: version 1 | blocks | aborted runs | spans of times |
//!        (first offset | the offset after it | last arrival, ms | place | bytes of its summary | summary) x blocks |
//!        (first offset | last offset) x aborted runs |
//!        (first offset | the value of its note in `times.rs`) x spans
//! ```

use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::shares::UserNumber;

use crate::notes::Note;
use crate::stream::table::{KIND_ABORTED, KIND_OBJECT, KIND_TIMES, key_of, number_in, numbers_in, value_of};
use crate::stream::times::Span;

/// [`is_aborted`](crate::stream::Stream::is_aborted) knows so many of the last tiered messages.
pub const ABORTED_KEPT: u64 = 100;

const INDEX_VERSION: u64 = 1;

const FLAG_SMALL: u64 = 1;
const FLAG_SOME_TIMED: u64 = 2;
const FLAG_ALL_TIMED: u64 = 4;
const FLAG_SHARES: u64 = 8;

/// What a stream notes of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object<'a> {
    /// The numbers that it covers; never none.
    pub numbers: Range<Seq>,
    /// Bytes of its records.
    pub bytes: u64,
    /// The place of its index.
    pub index: Range<u64>,
    /// What its store finds it by.
    pub handle: &'a [u8],
    /// When its newest message was received.
    pub(in crate::stream) last_ms: u64,
    /// No producer has given one of its messages a later time; none if none has given any.
    pub(in crate::stream) greatest_ms: Option<u64>,
    /// Whether every message has a producer's time.
    pub(in crate::stream) is_timed: bool,
    pub(super) uploaded_ms: u64,
    /// Whether it has less than half of what it could have had.
    pub(super) is_small: bool,
    /// See [`Self::each_share`].
    pub(super) shares: &'a [u8],
}

impl<'a> Object<'a> {
    /// Reads a note; none if it is of another kind.
    pub fn of_note(key: &[u8], value: &'a [u8]) -> Option<Self> {
        Self::read(number_in(key).filter(|_| key[0] == KIND_OBJECT)?, value)
    }

    pub(super) fn read(end: Seq, mut value: &'a [u8]) -> Option<Self> {
        let [first, bytes, last_ms, greatest_ms, uploaded_ms, flags, from, to] = take_numbers(&mut value)?;
        let [length] = if flags & FLAG_SHARES == 0 { [0] } else { take_numbers::<1>(&mut value)? };
        let shares = value.split_off(..usize::try_from(length).ok()?)?;
        (first < end && from < to).then_some(Self {
            numbers: first..end,
            bytes,
            index: from..to,
            handle: value,
            last_ms,
            greatest_ms: (flags & FLAG_SOME_TIMED != 0).then_some(greatest_ms),
            is_timed: flags & FLAG_ALL_TIMED != 0,
            uploaded_ms,
            is_small: flags & FLAG_SMALL != 0,
            shares,
        })
    }

    pub(crate) fn note(&self) -> Note {
        let flags = u64::from(self.is_small) * FLAG_SMALL
            + u64::from(self.greatest_ms.is_some()) * FLAG_SOME_TIMED
            + u64::from(self.is_timed) * FLAG_ALL_TIMED
            + u64::from(!self.shares.is_empty()) * FLAG_SHARES;
        let mut value =
            value_of(&[self.numbers.start, self.bytes, self.last_ms, self.greatest_ms.unwrap_or(0)]);
        value.extend(value_of(&[self.uploaded_ms, flags, self.index.start, self.index.end]));
        if !self.shares.is_empty() {
            value.extend(value_of(&[self.shares.len() as u64]));
            value.extend_from_slice(self.shares);
        }
        value.extend_from_slice(self.handle);
        Note { key: key_of(KIND_OBJECT, self.numbers.end).to_vec(), value }
    }

    /// Reports the bytes that each user has published.
    pub(super) fn each_share(&self, mut to: impl FnMut(UserNumber, u64)) {
        for &[low, high, bytes @ ..] in self.shares.as_chunks::<6>().0 {
            to(UserNumber(u16::from_le_bytes([low, high])), u32::from_le_bytes(bytes).into());
        }
    }

    /// Returns the bytes of its messages from a number on, which count as equally large.
    pub(super) fn bytes_from(&self, seq: Seq) -> u64 {
        let Range { start, end } = self.numbers;
        (u128::from(self.bytes) * u128::from(end - seq.clamp(start, end)) / u128::from(end - start)) as u64
    }

    /// Returns the keys among which are the notes that it [replaces](Self::replaces).
    pub(crate) fn replaced_keys(&self) -> [Range<[u8; 9]>; 2] {
        let Range { start, end } = self.numbers;
        let aborted = |seq: Seq| key_of(KIND_ABORTED, seq.saturating_sub(ABORTED_KEPT));
        [aborted(start)..aborted(end), key_of(KIND_TIMES, 0)..key_of(KIND_TIMES, end)]
    }

    /// Returns whether the indexes up to its own have all that such a note says.
    pub(crate) fn replaces(&self, key: &[u8], value: &[u8]) -> bool {
        key[0] == KIND_ABORTED || numbers_in(value).is_some_and(|[end, _, _, _]| end <= self.numbers.end)
    }

    /// Returns the keys of the objects that have no message from `floor` on.
    pub(crate) fn keys_below(floor: Seq) -> Range<[u8; 9]> {
        key_of(KIND_OBJECT, 0)..key_of(KIND_OBJECT, floor.saturating_add(1))
    }
}

/// One block of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TieredBlock {
    /// The numbers that it covers. Its deltas count from the first.
    pub numbers: Range<Seq>,
    /// When its newest message was received.
    pub last_ms: u64,
    /// Where it is in the object.
    pub place: Range<u64>,
    /// The [summary](crate::stream::filter) of its filter values.
    pub summary: Vec<u8>,
}

impl TieredBlock {
    /// Returns the bytes that it takes in the object.
    pub fn bytes(&self) -> usize {
        (self.place.end - self.place.start) as usize
    }
}

/// What readers need to know of an object. Each list is in ascending order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Index {
    pub(super) blocks: Vec<TieredBlock>,
    pub(super) aborted: Vec<(Seq, Seq)>,
    pub(in crate::stream) times: Vec<Span>,
}

impl Index {
    /// Returns the blocks from the first that ends after `seq`.
    pub fn blocks_from(&self, seq: Seq) -> &[TieredBlock] {
        &self.blocks[self.blocks.partition_point(|block| block.numbers.end <= seq)..]
    }

    /// Returns the first and the last number of the first aborted run that ends at or after `seq`.
    pub(super) fn aborted_from(&self, seq: Seq) -> Option<(Seq, Seq)> {
        self.aborted.get(self.aborted.partition_point(|(_, last)| *last < seq)).copied()
    }

    /// Describes the object that has this index at `place`. The sizes and the time of the upload are left empty.
    pub(super) fn object<'a>(&self, numbers: Range<Seq>, place: Range<u64>, handle: &'a [u8]) -> Object<'a> {
        let timed_below = self.times.iter().fold(numbers.start, |seq, &(first, [end, _, _, timed])| {
            if first <= seq && end - first == timed { end } else { seq }
        });
        Object {
            is_timed: timed_below >= numbers.end,
            numbers,
            bytes: 0,
            index: place,
            handle,
            last_ms: self.blocks.iter().map(|block| block.last_ms).max().unwrap_or(0),
            greatest_ms: self.times.iter().map(|(_, [_, greatest, ..])| *greatest).max(),
            uploaded_ms: 0,
            is_small: false,
            shares: &[],
        }
    }

    /// Returns its unit.
    pub fn write(&self) -> Vec<u8> {
        let [blocks, aborted, times] =
            [self.blocks.len(), self.aborted.len(), self.times.len()].map(|it| it as u64);
        let mut out = value_of(&[INDEX_VERSION, blocks, aborted, times]);
        for TieredBlock { numbers, last_ms, place, summary } in &self.blocks {
            out.extend(value_of(&[numbers.start, numbers.end, *last_ms, place.start, place.end]));
            out.extend(value_of(&[summary.len() as u64]));
            out.extend_from_slice(summary);
        }
        let aborted = self.aborted.iter().flat_map(|&(first, last)| [first, last]);
        let times = self.times.iter().flat_map(|&(first, rest)| [first].into_iter().chain(rest));
        out.extend(aborted.chain(times).flat_map(u64::to_le_bytes));
        out
    }

    /// Reads a unit; none if it is malformed, or of another version.
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let [INDEX_VERSION, blocks, aborted, times] = take_numbers(&mut bytes)? else { return None };
        let mut index = Self::default();
        for _ in 0..blocks {
            let [first, end, last_ms, from, to, length] = take_numbers(&mut bytes)?;
            let summary = bytes.split_off(..usize::try_from(length).ok()?)?.to_vec();
            index.blocks.push(TieredBlock { numbers: first..end, last_ms, place: from..to, summary });
        }
        for _ in 0..aborted {
            index.aborted.push(take_numbers::<2>(&mut bytes)?.into());
        }
        for _ in 0..times {
            let [first, rest @ ..] = take_numbers::<5>(&mut bytes)?;
            index.times.push((first, rest));
        }
        let is_sound = index.blocks.iter().all(|it| !it.numbers.is_empty() && !it.place.is_empty())
            && index.blocks.is_sorted_by(|one, next| one.numbers.end <= next.numbers.start)
            && index.aborted.is_sorted_by_key(|(_, last)| *last);
        (is_sound && bytes.is_empty()).then_some(index)
    }
}

fn take_numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    numbers_in(bytes.split_off(..N * 8)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_bytes_are_fixed() {
        let (key, value) =
            (b"\x0e\0\0\0\0\0\0\0\x09", [value_of(&[1, 2, 3, 4, 5, 3, 6, 7]), b"h".to_vec()].concat());
        let object = Object::of_note(key, &value).unwrap();
        assert_eq!(
            (&object.numbers, object.bytes, &object.index, object.handle),
            (&(1..9), 2, &(6..7), &b"h"[..])
        );
        assert_eq!((object.last_ms, object.greatest_ms, object.uploaded_ms), (3, Some(4), 5));
        assert!(object.is_small && !object.is_timed);
        assert_eq!(object.note(), Note { key: key.to_vec(), value: value.clone() });
    }

    #[test]
    fn shares_of_a_note_count_until_it_is_removed() {
        let key = key_of(KIND_OBJECT, 9);
        let value = [value_of(&[1, 2, 3, 0, 5, 8, 6, 7, 6]), b"\x07\0\x02\0\0\0h".to_vec()].concat();
        let object = Object::of_note(&key, &value).unwrap();
        assert_eq!((object.handle, &object.note().value), (&b"h"[..], &value));
        let mut totals = crate::stream::tier::Totals::default();
        totals.change(&key, None, &value);
        assert_eq!(totals.shares[&UserNumber(7)], 2);
        totals.change(&key, Some(&value), &[]);
        assert_eq!(totals.shares[&UserNumber(7)], 0);
    }

    #[test]
    fn index_bytes_are_fixed_and_no_part_of_them_is_an_index() {
        let block = TieredBlock { numbers: 2..3, last_ms: 4, place: 5..6, summary: vec![7] };
        let index = Index { blocks: vec![block], aborted: vec![(8, 9)], times: vec![(10, [11, 12, 13, 14])] };
        let bytes =
            [value_of(&[1, 1, 1, 1, 2, 3, 4, 5, 6, 1]), vec![7], value_of(&[8, 9, 10, 11, 12, 13, 14])];
        let bytes = bytes.concat();
        assert_eq!(index.write(), bytes);
        assert_eq!(Index::read(&bytes), Some(index));
        assert!((0..bytes.len()).all(|end| Index::read(&bytes[..end]).is_none()));
    }
}
