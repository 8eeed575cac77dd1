//! Entries on their way through packs.

use posthouse_compression::Compression;
use posthouse_model::message::chunk::{Chunk as Stored, ChunkBuilder};
use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::{Pack, UNPACKED_BYTES_MAX};
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::FIXED_BYTES;
use proptest::prelude::*;

use crate::chunk::{Chunk, Delivered, OVERHEAD_BYTES, Terms};
use crate::entry::Converter;
use crate::pack::unpack;
use crate::packer::{Packer, Sink};
use crate::publish::Entry;
use crate::wire::Frame;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const ROUTE: &[u8] = b"\0\x01s";
const NOW_MS: u64 = 7;
const CODECS: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// A lone data section, bytes that are no message, none at all, and a message with a filter value inside.
const MESSAGES: [&[u8]; 4] = [
    b"\0\x53\x75\xa0\x02hi",
    b"raw",
    b"",
    b"\0\x53\x72\xc1\x1b\x02\xa3\x15x-stream-filter-value\xa1\x01v\0\x53\x75\xa0\0",
];

impl Sink for ChunkBuilder {
    type Error = Box<dyn std::error::Error>;

    fn overhead_bytes(&self) -> usize {
        FIXED_BYTES + ROUTE.len()
    }

    fn check_body(&mut self, _: usize) -> Outcome<bool> {
        Ok(true)
    }

    fn check(&mut self, _: HeaderView<'_>, body: &[u8]) -> Outcome {
        if body == b"forbidden" { Err("forbidden".into()) } else { Ok(()) }
    }

    fn add(&mut self, header: &[u8], body: &[u8]) -> Outcome {
        self.push(1, NOW_MS, ROUTE, header, body);
        Ok(())
    }

    fn add_pack(&mut self, pack: &Pack<'_>) -> Outcome {
        self.push_pack(1, NOW_MS, ROUTE, pack);
        Ok(())
    }
}

fn store(entries: &[Entry<'_>], may_pack: bool) -> Outcome<Stored> {
    let mut converter = Converter::default();
    let mut packer = Packer::new(ChunkBuilder::default(), &mut converter, NOW_MS, 0, may_pack);
    entries.iter().try_for_each(|entry| packer.add(entry))?;
    Ok(packer.finish()?.finish())
}

/// Returns the unpacked size and the data of a sub-entry.
fn compress(codec: Compression, messages: &[&[u8]]) -> (usize, Vec<u8>) {
    let (mut plain, mut data) = (Vec::new(), Vec::new());
    messages.iter().for_each(|message| Entry::simple(message).write_stored(&mut plain));
    codec.compress(1, &plain, &mut data).unwrap();
    (plain.len(), data)
}

fn expand(stored: &Stored) -> Vec<u8> {
    let mut all = ChunkBuilder::default();
    for record in stored.records() {
        let unpacked = Pack::of(&record).map(|_| unpack(&record).unwrap());
        all.append_records(unpacked.as_ref().map_or(record.bytes(), Stored::bytes));
    }
    all.bytes().to_vec()
}

#[test]
fn stored_bytes_are_fixed() {
    let mut entries = [Entry::simple(b"a"); 3];
    entries[2].filter_value = Some(b"v");
    let stored = store(&entries, true).unwrap();
    let pack = Pack::of(&stored.record_at(0).unwrap()).unwrap();
    assert_eq!(pack.body, b"\0\0\0\x01a".repeat(3));
    assert_eq!(pack.details[..4], crc32fast::hash(pack.body).to_le_bytes());
    assert_eq!(&pack.details[4..], b"\x03\0\0\x02\0\xff\xff\x01\0\x01\0v");
}

proptest! {
    #[test]
    fn any_part_of_a_pack_gives_the_records_that_it_replaces(
        choices in prop::collection::vec((0..8usize, 0..3usize), 1..12),
        (from, length) in (0..50u32, 0..50u32),
    ) {
        let compressed = CODECS.map(|codec| (codec, compress(codec, &MESSAGES[..3])));
        let entries = Vec::from_iter(choices.iter().map(|&(kind, value)| {
            let mut entry = match compressed.get(kind) {
                Some((codec, (bytes, data))) => Entry::compressed(*codec, 3, *bytes, data),
                None => Entry::simple(MESSAGES[kind - 4]),
            };
            entry.filter_value = [None, Some(&b""[..]), Some(b"value")][value];
            entry
        }));
        let (packed, plain) = (store(&entries, true).unwrap(), store(&entries, false).unwrap());
        let (pack, mut sent) = (Pack::of(&packed.record_at(0).unwrap()).unwrap(), Vec::new());
        entries.iter().for_each(|entry| entry.write_stored(&mut sent));
        prop_assert_eq!((pack.body, pack.unpacked_bytes as usize), (&sent[..], plain.bytes().len()));
        prop_assert_eq!(EntryDetails::of(&pack).unwrap().has_inner_values, choices.contains(&(7, 0)));

        let from = from % pack.span;
        let part = from..pack.span.min(from + 1 + length);
        let (mut cut, mut expected) = (ChunkBuilder::default(), ChunkBuilder::default());
        plain.records().filter(|it| part.contains(&it.delta())).for_each(|it| expected.append_records(it.bytes()));
        cut.add_pack(&pack.cut(part)).unwrap();
        prop_assert_eq!(expand(&cut.finish()), expected.bytes());
    }
}

#[test]
fn large_sub_entry_is_divided_or_refused_whole() {
    let bodies = Vec::from_iter((1..=45).map(|byte| vec![byte; 100_000]));
    let messages = Vec::from_iter(bodies.iter().map(Vec::as_slice));
    let plain = store(&Vec::from_iter(messages.iter().copied().map(Entry::simple)), false).unwrap();
    for codec in CODECS {
        let (bytes, data) = compress(codec, &messages);
        let stored = |count, bytes, data: &[u8]| store(&[Entry::compressed(codec, count, bytes, data)], true);
        let packs = stored(45, bytes, &data).unwrap();
        assert_eq!(Vec::from_iter(packs.records().map(|it| it.span())), [20, 20, 5], "{codec:?}");
        assert!(expand(&packs) == plain.bytes() && packs.bytes().len() < bytes / 20, "{codec:?}");
        assert!(stored(45, bytes - 1, &data).is_err(), "{codec:?}");
        assert!(stored(45, bytes, &data[..data.len() - 9]).is_err(), "{codec:?}");
        let (_, data) = compress(codec, &[b"forbidden"]);
        assert_eq!(stored(1, bytes, &data).unwrap_err().to_string(), "forbidden");
    }
}

#[test]
fn message_too_large_for_a_pack_keeps_its_place() {
    let large = vec![1; UNPACKED_BYTES_MAX];
    let (bytes, data) = compress(Compression::Zstd, &[b"a", &large, b"b"]);
    let entries = [Entry::simple(b"first"), Entry::compressed(Compression::Zstd, 3, bytes, &data)];
    assert!(expand(&store(&entries, true).unwrap()) == store(&entries, false).unwrap().bytes());
}

#[test]
fn packs_and_records_share_a_chunk_as_far_as_the_frame_allows() {
    let [packed, plain] = [true, false].map(|may_pack| store(&[Entry::simple(b"a"); 2], may_pack).unwrap());
    let (pack, record) = (Pack::of(&packed.record_at(0).unwrap()).unwrap(), plain.record_at(0).unwrap());
    let (both, mut out) = ((&pack, &EntryDetails::of(&pack).unwrap()), Vec::new());
    let terms =
        Terms { subscription: 1, last_offset: Some(9), epoch: 1, frame_max: OVERHEAD_BYTES as u32 + 30 };
    let mut chunk = Chunk::new(&mut out, terms);
    assert!(chunk.push(&mut out, 3, &record) && chunk.push_pack(&mut out, (4, NOW_MS), both, true));
    let at = out.len();
    assert!(!chunk.push_pack(&mut out, (7, NOW_MS), both, false), "there is a gap");
    assert!(chunk.push_pack(&mut out, (6, NOW_MS), both, false));
    assert!(!chunk.push_pack(&mut out, (8, NOW_MS), both, true), "only one message fits");
    assert!(chunk.push(&mut out, 8, &record) && !chunk.push(&mut out, 9, &record));
    assert_eq!(chunk.finish(&mut out), 3..9);
    let sent = [&out[..at], pack.body, &out[at..]].concat();
    let read = Delivered::read(Frame::parse(&sent, u32::MAX).unwrap().unwrap()).unwrap();
    assert_eq!((read.count, read.messages.0), (6, &pack.body.repeat(3)[..]));
}
