use posthouse_compression::Compression::{self, Gzip, Lz4, Snappy, Zstd};

use super::*;
use crate::batch::{BatchWriter, CRC_END, CRC_START, GREATEST_TIME_START, HEAD_BYTES, LENGTH_END, Record};
use crate::convert::Outgoing;

const PLAIN: Storing =
    Storing { may_pack: true, codec: None, append_time_ms: None, frame_bytes: 4_096, overhead_bytes: 28 };

/// A batch whose records have the times 0, 1 and so on.
fn written(values: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes, TimeKind::Created);
    for (time_ms, value) in (0..).zip(values) {
        writer.push(time_ms as u64, &Record { time_ms, value: Some(value), ..Record::default() });
    }
    writer.finish();
    bytes
}

/// The head of a batch with other attributes and records.
fn changed(batch: &[u8], attributes: i16, records: &[u8]) -> Vec<u8> {
    let checked = [&attributes.to_be_bytes(), &batch[CRC_END + 2..HEAD_BYTES], records].concat();
    let [length, crc] =
        [(CRC_END - LENGTH_END + checked.len()) as u32, crc32c::crc32c(&checked)].map(u32::to_be_bytes);
    [&batch[..8], &length, &batch[LENGTH_END..CRC_START], &crc, &checked].concat()
}

fn compressed(batch: &[u8], compression: Compression, frames: usize) -> Vec<u8> {
    let (plain, mut records) = (&batch[HEAD_BYTES..], Vec::new());
    plain.chunks(plain.len() / frames).for_each(|part| compression.compress(0, part, &mut records).unwrap());
    changed(batch, compression as i16, &records)
}

fn stored(sent: &[u8], storing: Storing) -> Chunk {
    let (batch, mut buffer, mut chunk) =
        (Batch::of_producer(sent).unwrap(), Vec::new(), ChunkBuilder::default());
    let checked = Checked::of(batch, batch.records(&mut buffer, 64 << 20).unwrap(), |_, _| Ok(())).unwrap();
    let mut store = |part: Part<'_>| {
        match part {
            Part::Pack(pack) => chunk.push_pack(1, 7, b"\x01t\x010", &pack),
            Part::Message(header, body) => chunk.push(1, 7, b"\x01t\x010", header, body),
        }
        Ok(())
    };
    storing.store(checked, &mut store).unwrap();
    chunk.finish()
}

fn fetched(sent: &[u8], storing: Storing) -> Vec<u8> {
    let mut out = Vec::new();
    for record in stored(sent, storing).records() {
        let pack = Pack::of(&record).unwrap();
        write_head(&mut out, record.delta().into(), &pack);
        out.extend_from_slice(pack.body);
    }
    out
}

#[test]
fn details_are_fixed() {
    let sent = written(&[b"a"]);
    let chunk = stored(&sent, PLAIN);
    let pack = Pack::of(&chunk.record_at(0).unwrap()).unwrap();
    assert_eq!((pack.details, pack.body), (&[b"\0\0\x10\0", &sent[17..61]].concat()[..], &sent[61..]));
}

#[test]
fn batch_gets_one_frame_of_the_compression_of_its_topic() {
    let plain = written(&[b"one", b"two"]);
    for compression in [Gzip, Snappy, Lz4, Zstd] {
        let (one, storing) =
            (compressed(&plain, compression, 1), Storing { codec: Some((compression, 0)), ..PLAIN });
        for sent in [&plain, &one].into_iter().chain(&[Gzip, Lz4, Zstd].map(|it| compressed(&plain, it, 2))) {
            assert_eq!(fetched(sent, storing), one, "{compression:?}");
            assert_eq!(fetched(sent, PLAIN), plain, "{compression:?}");
        }
    }
}

#[test]
fn head_is_corrected() {
    let mut good = written(&[b"a", b"b"]);
    good[43..57].fill(0);
    let good = changed(&good, 0, &good[HEAD_BYTES..]);
    for attributes in [1 << 3, 1 << 4, 1 << 6, i16::MIN] {
        assert_eq!(fetched(&changed(&good, attributes, &good[HEAD_BYTES..]), PLAIN), good, "{attributes}");
    }
    for field in [LENGTH_END, GREATEST_TIME_START] {
        let mut sent = good.clone();
        sent[field] = 1;
        assert_eq!(fetched(&changed(&sent, 0, &good[HEAD_BYTES..]), PLAIN), good, "{field}");
    }
}

#[test]
fn irregular_records_are_written_anew() {
    let with = |record: &[u8]| changed(&written(&[b""]), 0, record);
    let cases: [(&str, &[u8]); 6] = [
        ("attributes", b"\x14\x01\0\0\x01\x02v\x02\x02h\x01"),
        ("offset", b"\x14\0\0\x0a\x01\x02v\x02\x02h\x01"),
        ("length of the record", b"\x94\x80\x80\x80\x80\0\0\0\0\x01\x02v\x02\x02h\x01"),
        ("length of the value", b"\x16\0\0\0\x01\x82\0v\x02\x02h\x01"),
        ("length in a header", b"\x16\0\0\0\x01\x02v\x02\x02h\x81\0"),
        ("time of 65 bits", b"\x26\0\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02\0\x01\x02v\x02\x02h\x01"),
    ];
    for (name, record) in cases {
        assert_eq!(fetched(&with(record), PLAIN), with(b"\x14\0\0\0\x01\x02v\x02\x02h\x01"), "{name}");
    }
}

#[test]
fn pack_unpacks_to_what_a_mixed_cluster_stores() {
    let sent = written(&[b"a", b"b", b"c"]);
    for append_time_ms in [None, Some(99)] {
        let [packed, plain] =
            [true, false].map(|may_pack| stored(&sent, Storing { may_pack, append_time_ms, ..PLAIN }));
        let record = packed.record_at(0).unwrap();
        assert_eq!(unpack(&record).unwrap().bytes(), plain.bytes());
        let (mut cut, mut outgoing) = (ChunkBuilder::default(), Outgoing::default());
        cut.push_pack(1, 7, b"\0\0", &Pack::of(&record).unwrap().cut(1..2));
        let middle = unpack(&Stored::parse(cut.bytes()).unwrap()).unwrap();
        let expected =
            Record { time_ms: append_time_ms.unwrap_or(1), value: Some(b"b"), ..Record::default() };
        let times = Some(TimeKind::of(append_time_ms.is_some()));
        assert_eq!(
            (middle.end_delta(), outgoing.timed_record_of(&middle.record_at(0).unwrap())),
            (1, (expected, times))
        );
    }
}

#[test]
fn large_batch_is_divided_around_a_record_that_fits_no_pack() {
    let whole = vec![0; UNPACKED_BYTES_MAX];
    let half = &whole[..whole.len() / 2];
    let sent = compressed(&written(&[b"a", half, half, &whole, b"b"]), Zstd, 1);
    let chunk = stored(&sent, Storing { codec: Some((Zstd, 0)), ..PLAIN });
    let counts = chunk.records().map(|record| unpack(&record).ok().map(|it| it.count()));
    assert_eq!(Vec::from_iter(counts), [Some(2), Some(1), None, Some(1)]);
}
