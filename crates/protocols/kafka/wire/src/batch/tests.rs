use super::*;

const RECORD: Record<'_> = Record {
    time_ms: 1_000,
    key: Some(b"k"),
    value: None,
    headers: Headers { count: 1, bytes: b"\x02h\x02v" },
};

fn written(times: TimeKind, records: &[(u64, i64)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes, times);
    records.iter().for_each(|&(offset, time_ms)| writer.push(offset, &Record { time_ms, ..RECORD }));
    writer.finish();
    bytes
}

/// Changes bytes of a batch, and gives it the checksum that fits.
fn changed(at: usize, to: &[u8]) -> Vec<u8> {
    let mut bytes = written(TimeKind::Created, &[(0, 1_000)]);
    bytes[at..at + to.len()].copy_from_slice(to);
    let crc = crc32c::crc32c(&bytes[CRC_END..]);
    bytes[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
    bytes
}

fn refusal(bytes: &[u8]) -> Option<ErrorCode> {
    let read = || {
        let mut buffer = Vec::new();
        let mut records = Batch::of_producer(bytes)?.records(&mut buffer, 100)?;
        while records.next_record()?.is_some() {}
        Ok::<_, Refusal>(())
    };
    read().err().map(|refusal| refusal.code)
}

#[test]
fn records_come_back_with_any_time() {
    let times = [1_000, -1, i64::MAX, i64::MIN, 1_063, 1_064];
    let bytes = written(TimeKind::Created, &(7..).zip(times).collect::<Vec<_>>());
    let (batch, mut buffer) = (Batch::read(&bytes).unwrap().0, Vec::new());
    assert_eq!((batch.first_offset, batch.next_offset, batch.producer), (7, 13, None));
    let mut records = batch.records(&mut buffer, 0).unwrap();
    for time_ms in times {
        assert_eq!(records.next_record(), Ok(Some(Record { time_ms, ..RECORD })));
    }
    assert_eq!(records.next_record(), Ok(None));
}

#[test]
fn batch_ends_where_an_offset_or_an_append_time_does_not_fit() {
    let spans = |bytes: Vec<u8>| {
        let (first, rest) = Batch::read(&bytes).unwrap();
        let (second, rest) = Batch::read(rest).unwrap();
        assert!(rest.is_empty());
        [first, second].map(|batch| batch.first_offset..batch.next_offset)
    };
    let far = 1 << 31;
    assert_eq!(spans(written(TimeKind::Created, &[(0, 1), (5, 2), (far as u64, 3)])), [0..6, far..far + 1]);
    assert_eq!(spans(written(TimeKind::Appended, &[(0, 1), (1, 1), (2, 2)])), [0..2, 2..3]);
}

#[test]
fn bad_batches_get_the_codes_of_kafka() {
    let good = changed(0, &[]);
    assert_eq!(refusal(&good), None);
    let mut damaged = good.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let mut marker = Vec::new();
    Marker::over(0..1, 0, 11).unwrap().write(&mut marker);
    let cases = [
        ("checksum", damaged, ErrorCode::CorruptMessage),
        ("format 1", changed(16, &[1]), ErrorCode::UnsupportedForMessageFormat),
        ("format 3", changed(16, &[3]), ErrorCode::CorruptMessage),
        ("first offset 1", changed(7, &[1]), ErrorCode::InvalidRecord),
        ("compression 5", changed(22, &[5]), ErrorCode::UnsupportedCompressionType),
        ("no gzip", changed(22, &[1]), ErrorCode::InvalidRecord),
        ("transaction without a producer", changed(22, &[16]), ErrorCode::InvalidRecord),
        ("producer without a sequence", changed(43, &[0; 10]), ErrorCode::InvalidRecord),
        ("no records", changed(57, &[0; 4]), ErrorCode::InvalidRecord),
        ("too many records", changed(57, &[1, 0, 0, 0]), ErrorCode::MessageTooLarge),
        ("more offsets than records", changed(26, &[1]), ErrorCode::InvalidRecord),
        ("name that is no text", changed(good.len() - 3, &[0xff]), ErrorCode::InvalidRecord),
        ("bytes after the headers", changed(good.len() - 5, &[0]), ErrorCode::InvalidRecord),
        ("two batches", good.repeat(2), ErrorCode::InvalidRecord),
        ("marker", marker, ErrorCode::InvalidRecord),
    ];
    for (name, bytes, code) in cases {
        assert_eq!(refusal(&bytes), Some(code), "{name}");
    }
    assert!((0..good.len()).all(|length| refusal(&good[..length]).is_some()));
}

#[test]
fn marker_for_an_old_fetch_lies_before_the_offset_and_spans_the_gap() {
    let span = |gap, asked, version| {
        let mut bytes = Vec::new();
        Marker::over(gap, asked, version)?.write(&mut bytes);
        let first = i64::from_be_bytes(bytes[..8].try_into().unwrap());
        Some((first, first + i64::from(i32::from_be_bytes(bytes[23..27].try_into().unwrap()))))
    };
    assert_eq!([span(5..9, 5, 11), span(5..9, 2, 11), span(5..5, 5, 11)], [Some((8, 8)), Some((8, 8)), None]);
    assert_eq!([span(5..9, 5, 10), span(0..3, 0, 4)], [Some((4, 8)), Some((-1, 2))]);
    assert_eq!([span(5..9, 2, 10), span(5..1 << 40, 5, 10)], [None, None]);
}
