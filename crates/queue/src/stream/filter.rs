//! Stream filtering: a message's filter value, a reader's filter, and the summary of a block's values.
//!
//! A message's filter value is its `x-stream-filter-value` header, a long string. A summary tells, without reading a
//! block, that a value is *not* in it:
//!
//! ```text
//! flags u8 (1 = some message has no value) | bits, as many bytes as the stream was declared with (16 to 255)
//! ```
//!
//! A value sets `HASHES` bits: with h1 and h2 the lower and the upper half of its 64-bit hash (FNV-1a, then mixed as
//! MurmurHash3 does), bit number (h1 + i * h2) modulo the number of bits, lowest bit of a byte first. Version 1; the
//! version is carried by the block. A pack whose values cannot be seen from outside sets all bits.

use std::hash::Hasher;

use fnv::FnvHasher;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::chunk::{Chunk, Records};
use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::Pack;
use posthouse_model::message::props::{HeaderView, has_headers};
use posthouse_model::message::record::Record;

/// The header that a message's filter value is in.
const FILTER_VALUE: &[u8] = b"x-stream-filter-value";

/// The bytes of a summary's bits, unless the stream is declared with others.
pub const DEFAULT_BYTES: u8 = 16;

/// Bits that a value sets.
const HASHES: u64 = 4;

/// A message without a value is in the block.
const FLAG_UNFILTERED: u8 = 1;

/// Which messages a reader wants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    /// One of these values.
    pub values: Vec<Box<[u8]>>,
    /// Messages without a value, too.
    pub match_unfiltered: bool,
}

impl Filter {
    /// Returns whether the reader wants this message, or may want a message of this pack.
    pub fn matches(&self, record: &Record<'_>) -> bool {
        match record.is_packed() {
            true => values_of_pack(record).is_none_or(|mut values| values.any(|value| self.wants(value))),
            false => self.wants(value_of(record)),
        }
    }

    /// Returns whether the reader is known to want every message of a pack.
    pub(super) fn matches_all(&self, details: &EntryDetails<'_>) -> bool {
        !details.has_inner_values && details.filter_values().all(|(value, _)| self.wants(value))
    }

    fn wants(&self, value: Option<&[u8]>) -> bool {
        match value {
            Some(value) => self.values.iter().any(|wanted| **wanted == *value),
            None => self.match_unfiltered,
        }
    }

    /// Returns whether a block of this summary may have a message that the reader wants.
    pub fn may_match(&self, summary: &[u8]) -> bool {
        let Some((flags, bits)) = summary.split_first().filter(|(_, bits)| !bits.is_empty()) else {
            return true;
        };
        (self.match_unfiltered && flags & FLAG_UNFILTERED != 0)
            || self.values.iter().any(|value| bits_of(value, bits.len()).all(|bit| is_set(bits, bit)))
    }
}

/// Returns the summary of a block's filter values, in `1 + bytes` bytes.
pub fn summarize(chunk: &Chunk, bytes: u8) -> Vec<u8> {
    summarize_records(chunk.records(), bytes)
}

/// As [`summarize`], for records that are in no chunk.
pub fn summarize_records(records: Records<'_>, bytes: u8) -> Vec<u8> {
    let mut summary = vec![0; 1 + usize::from(bytes)];
    for record in records {
        if !record.is_packed() {
            note(&mut summary, value_of(&record));
        } else if let Some(values) = values_of_pack(&record) {
            values.for_each(|value| note(&mut summary, value));
        } else {
            note(&mut summary, None);
            summary[1..].fill(u8::MAX);
            break;
        }
    }
    summary
}

fn note(summary: &mut [u8], value: Option<&[u8]>) {
    match value {
        None => summary[0] |= FLAG_UNFILTERED,
        Some(value) => {
            bits_of(value, summary.len() - 1).for_each(|bit| summary[1 + bit / 8] |= 1 << (bit % 8))
        }
    }
}

/// Returns the values of a pack's messages; `None` if only unpacking would show them.
fn values_of_pack<'a>(record: &Record<'a>) -> Option<impl Iterator<Item = Option<&'a [u8]>> + use<'a>> {
    let details = EntryDetails::of(&Pack::of(record)?).filter(|details| !details.has_inner_values)?;
    Some(details.filter_values().map(|(value, _)| value))
}

fn value_of<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let header = HeaderView::parse(Some(record.header()).filter(|header| has_headers(header))?).ok()?;
    match header.headers()?.get(FILTER_VALUE)? {
        RawValue::LongStr(value) => Some(value),
        _ => None,
    }
}

fn is_set(bits: &[u8], bit: usize) -> bool {
    bits[bit / 8] & 1 << (bit % 8) != 0
}

/// Returns the bits that a value sets among those of `bytes` bytes, at least one.
fn bits_of(value: &[u8], bytes: usize) -> impl Iterator<Item = usize> {
    let hash = hash(value);
    let (h1, h2) = (hash & 0xffff_ffff, hash >> 32);
    let bits = bytes as u64 * 8;
    (0..HASHES).map(move |i| ((h1 + i * h2) % bits) as usize)
}

fn hash(value: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(value);
    let mut hash = hasher.finish();
    hash = (hash ^ hash >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ hash >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ hash >> 33
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_model::message::pack::Form;

    use super::*;

    fn header(value: Option<&str>) -> Vec<u8> {
        let plain = [&[0, 60, 0, 0][..], &[0; 8], &[0, 0]].concat();
        let Some(value) = value else { return plain };
        let mut table = Vec::new();
        FieldTable(vec![("x-stream-filter-value".into(), FieldValue::string(value))]).encode(&mut table);
        HeaderView::parse(&plain).unwrap().with_headers(Some(&table))
    }

    fn chunk(values: &[Option<&str>]) -> Chunk {
        let mut builder = ChunkBuilder::default();
        for value in values {
            builder.push(0, 0, b"\0\x01q", &header(*value), b"x");
        }
        builder.finish()
    }

    fn filter(values: &[&str], match_unfiltered: bool) -> Filter {
        Filter { values: values.iter().map(|v| v.as_bytes().into()).collect(), match_unfiltered }
    }

    #[test]
    fn messages_match_exactly() {
        let chunk = chunk(&[Some("invoices"), None, Some("invoice")]);
        let matched = |filter: &Filter| chunk.records().map(|r| filter.matches(&r)).collect::<Vec<_>>();
        assert_eq!(matched(&filter(&["invoices"], false)), [true, false, false]);
        assert_eq!(matched(&filter(&["invoice", "x"], true)), [false, true, true]);
    }

    #[test]
    fn summary_has_no_false_negatives_and_few_false_positives() {
        let there: Vec<String> = (0..8).map(|i| format!("customer-{i}")).collect();
        let values: Vec<_> = there.iter().map(|v| Some(v.as_str())).collect();
        for bytes in [16, 200, 255] {
            let summary = summarize(&chunk(&values), bytes);
            assert_eq!(summary.len(), 1 + usize::from(bytes));
            for value in &there {
                assert!(filter(&[value], false).may_match(&summary));
            }
            let wrong = (0..1000).filter(|i| filter(&[&format!("other-{i}")], false).may_match(&summary));
            assert!(wrong.count() < 50);
            assert!(!filter(&["other-0"], true).may_match(&summary), "no message is without a value");
        }
        let summary = summarize(&chunk(&[None]), 16);
        assert!(filter(&["a"], true).may_match(&summary) && !filter(&["a"], false).may_match(&summary));
        assert!(filter(&["a"], false).may_match(&[]), "nothing is known of a block without a summary");
    }

    #[test]
    fn pack_is_ruled_out_only_if_its_values_are_known() {
        for (form, flags, is_known) in
            [(Form::Entries, 0, true), (Form::Entries, 2, false), (Form::Kafka, 0, false)]
        {
            let details = [&b"crc.\x02\0"[..], &[flags], b"\x01\0\x01\0a\x01\0\x01\0b"].concat();
            let mut builder = ChunkBuilder::default();
            builder.push_pack(0, 0, b"\0\x01q", &Pack::whole(form, 2, 0, &details, b""));
            let chunk = builder.finish();
            for (filter, expected) in [(filter(&["b"], false), true), (filter(&["c"], true), !is_known)] {
                assert_eq!(filter.matches(&chunk.record_at(0).unwrap()), expected, "{form:?}");
                assert_eq!(filter.may_match(&summarize(&chunk, 16)), expected, "{form:?}");
            }
        }
    }

    #[test]
    fn version_1_bits_are_fixed() {
        let summary = summarize(&chunk(&[Some("a"), None]), 16);
        let set: Vec<_> = (0..128).filter(|&bit| is_set(&summary[1..], bit)).collect();
        assert_eq!((summary[0], set), (1, vec![11, 51, 91, 99]));
    }
}
